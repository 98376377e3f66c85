"""Starts, isolates and restarts a pool's processes."""
