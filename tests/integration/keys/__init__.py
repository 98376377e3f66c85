"""Keys and cryptographic operations."""
