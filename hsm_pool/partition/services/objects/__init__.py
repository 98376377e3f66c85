"""The operations that keys, secrets and certificates share."""
