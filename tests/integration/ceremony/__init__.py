"""The security domain and its ceremonies."""
