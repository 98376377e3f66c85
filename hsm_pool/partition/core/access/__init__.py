"""Authorization rules: RBAC roles, role assignments and vault access policies."""
