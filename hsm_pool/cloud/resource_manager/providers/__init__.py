"""The resource types that Resource Manager serves."""
