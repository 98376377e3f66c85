"""The clock, fault and reset commands, which control a pool that was created with --testing."""
