"""The terms in which processes report the health of partitions, disks and etcd members."""
