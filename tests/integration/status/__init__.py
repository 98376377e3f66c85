"""The diagnosis of real pools, and its advice."""
