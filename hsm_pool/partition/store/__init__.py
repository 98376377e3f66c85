"""The replicated store: etcd, encrypted records, their hash chain, and the leases that allow reads."""
