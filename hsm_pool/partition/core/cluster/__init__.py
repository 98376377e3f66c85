"""Rules for the pool as a whole: membership, leases, epochs, restores, load and store space."""
