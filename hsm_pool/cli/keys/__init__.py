"""The key and crypto commands."""
