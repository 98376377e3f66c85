"""Starts, isolates, finds and signals processes, for the supervisor, the node agents and the CLI."""
