"""Compatibility findings and strict mode."""
