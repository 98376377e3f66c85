"""The gateway, ``mhsm run``, blob endpoints and diagnostic logs."""
