"""Checkers that decide whether a pool behaved correctly during a chaos run.

A checker only examines what it is given. It starts no processes.
"""
