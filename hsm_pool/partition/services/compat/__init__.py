"""State for the compatibility rules, which detect requests that this pool accepts but Azure would not.

It consists of recorded rule violations, throttling counters and simulated pending operations.
"""
