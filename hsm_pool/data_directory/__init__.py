"""The layout of a pool's data directory, and the files in it that several packages read."""
