"""Security domain ceremonies, each of which runs in a short-lived child process of a partition."""
