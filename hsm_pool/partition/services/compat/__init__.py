"""State that is needed to check requests against Azure's behavior (the compatibility rules).

It consists of recorded rule violations, throttling counters and simulated pending operations.
"""
