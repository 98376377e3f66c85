"""Resource Manager, its providers and deployments."""
