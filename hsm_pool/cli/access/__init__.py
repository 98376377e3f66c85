"""The role, client and token commands."""
