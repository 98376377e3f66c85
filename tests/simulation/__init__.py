"""Deterministic simulation of a whole pool, in one thread and virtual time; see README.md."""
