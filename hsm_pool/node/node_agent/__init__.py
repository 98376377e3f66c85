"""The node agent, which runs one partition and its etcd member."""
