"""State for the Azure compatibility rules: recorded violations, throttling budgets and pending operations."""
