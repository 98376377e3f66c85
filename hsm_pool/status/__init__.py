"""Diagnoses a pool."""
