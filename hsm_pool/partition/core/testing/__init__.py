"""Pure logic of the test controls: advancing the clock, injecting faults, and resetting to a saved state."""
