"""Disables each check behind a guarantee, and requires a test to fail. See README.md."""
