"""An exhaustive search of the rule that decides whether an etcd member may start (guarantee G1)."""
