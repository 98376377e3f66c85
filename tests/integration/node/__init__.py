"""Starting, supervising and extending a pool."""
