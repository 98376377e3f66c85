"""Azure Resource Manager: subscriptions, resource groups and Managed HSMs.

This package records which Managed HSMs should exist (see ``state``), and the supervisor process runs one pool
for each of them. Vaults and role assignments are stored in the pool that ``mhsm up`` started, so requests for
them are forwarded to that pool (see ``first_pool``).
"""
