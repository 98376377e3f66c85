"""Commands that start, inspect and stop a pool, and connect programs to it."""
