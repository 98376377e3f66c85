"""The audit log: every authenticated operation, stored in a tamper-evident Merkle tree."""
