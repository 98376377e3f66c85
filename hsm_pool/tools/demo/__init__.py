"""An end-to-end demo that starts a temporary pool, uses it, and shows how it recovers from failures."""
