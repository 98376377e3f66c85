"""The certificate commands."""
