"""A REST request that returns a 4xx leaves the state unchanged (G8)."""
