"""File names that the client writes into an audit export and the verifier reads."""

PEERS_AFTER = "peers-after.json"
"""The name of a second copy of peers.json, a partition's record of the checkpoints that it cosigned. This
copy is read after the audit logs, so it includes every cosignature that they contain.
"""
