"""Writes, locks and opens files safely."""
