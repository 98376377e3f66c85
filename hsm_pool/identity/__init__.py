"""Fetches and caches the signing keys of a remote token issuer."""
