"""Names of files in an audit log export, shared by the client that writes it and the verifier."""

PEERS_AFTER = "peers-after.json"
"""The name of a second copy of peers.json, a partition's record of the checkpoints that it cosigned. This
copy is read after the audit logs, so it includes every cosignature that they contain.
"""
