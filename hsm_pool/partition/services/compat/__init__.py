"""State for the compatibility rules, which detect requests that this pool accepts but Azure would not.

The state consists of the recorded rule violations, the throttling counters, and the operations (such as
deletions) that would still be in progress on Azure.
"""
