"""Pure logic of the test controls: the clock offset, injected faults, the baseline and resets."""
