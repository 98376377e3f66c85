"""Azure Policy without I/O: its types, and the built-in rules that partitions enforce."""
