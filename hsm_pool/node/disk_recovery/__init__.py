"""Reads a lost pool's ciphertext from its disks, for ``--recover-from``.

No etcd runs for this. It would need a writable copy and a matching version, and ``--force-new-cluster`` drops
the log entries after the saved commit index, which can include acknowledged writes. The readers need not be
trusted: a partition verifies their result against the pool's hash chain.
"""
