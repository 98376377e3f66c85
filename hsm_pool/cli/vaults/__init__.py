"""The vault and secret commands."""
