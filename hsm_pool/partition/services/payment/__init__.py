"""The Payment HSM's host commands, and the ceremonies that manage its local master keys (LMKs)."""
