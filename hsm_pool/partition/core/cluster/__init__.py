"""Rules for the pool as a whole: membership, leases, key rotation, restores, load and etcd space."""
