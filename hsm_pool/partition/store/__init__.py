"""The pool's storage layer, which keeps encrypted records in etcd and a copy in each partition.

A hash chain over all transactions makes tampering detectable. A partition may serve reads from its copy only
while it holds a lease.
"""
