"""Decision logic with no I/O: key lifecycle, partition drains, and the leases that let partitions serve."""
