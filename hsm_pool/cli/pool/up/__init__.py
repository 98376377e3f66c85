"""``mhsm up``: its options, its checks, the start and its report."""
