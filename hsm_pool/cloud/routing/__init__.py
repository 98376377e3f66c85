"""Decides where the gateway sends a connection: to a partition, a region or an allowed host."""
