"""Creates and verifies evidence about a partition's code and keys."""
