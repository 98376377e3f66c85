"""The client side of a deployment: reads a template's files, and sends them to Resource Manager."""
