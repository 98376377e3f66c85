"""The fabric controller, and the limits of what it can do."""
