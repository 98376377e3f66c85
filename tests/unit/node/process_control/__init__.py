"""A node's processes, and the agent's notices to the other partitions."""
