"""File names that the client writes into an audit export and the verifier reads."""

PEERS_AFTER = "peers-after.json"
"""A second copy of peers.json, read after the logs, so no cosignature in them is newer."""
