"""Vaults, secrets and certificates."""
