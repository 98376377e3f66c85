"""Hashes, downloads, verifies and rolls back firmware images, which contain a partition's code."""
