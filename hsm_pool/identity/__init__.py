"""Fetches the signing keys of token issuers outside the partitions, and reports why that fails."""
