"""The replicated store: external, full and tampered with."""
