"""Background jobs of a serving partition."""
