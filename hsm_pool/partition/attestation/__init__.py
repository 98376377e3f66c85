"""Creates and verifies attestation evidence about a partition's code and keys."""
