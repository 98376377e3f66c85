"""The officers, firmware repository and payment keys that a development pool creates for itself."""
