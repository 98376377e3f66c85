"""The supervisor, which runs a pool's processes on one machine. Each module has one of its jobs."""
