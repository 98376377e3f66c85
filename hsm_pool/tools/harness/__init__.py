"""Starts, watches and cleans up the pools and programs that the other tools run."""
