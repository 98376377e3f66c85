"""Rules for certificates: policies, names, issuers and pending operations."""
