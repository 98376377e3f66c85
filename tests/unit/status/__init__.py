"""The diagnosis and its observations."""
