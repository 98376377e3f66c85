"""Azure Resource Manager. CONTRIBUTING.md shows how to add a resource type.

======================  =============================================================================
engine                  Applies Resource Manager's conventions to each request, and calls a provider.
provider                The interface between the engine and a resource type.
authorization, lists    The conventions for RBAC, and for filters and paging.
locks                   Management locks: the resource type and its enforcement.
identity_blocks         The ``identity`` field of any resource, and system-assigned identities.
fields, stored          Helpers for providers: common fields, and resources that are plain documents.
providers/              One module for each resource type or family of types.
service                 Assembles the engine and its providers.
first_pool              The client of the pool that stores vaults and role assignments.
state                   The file of groups and Managed HSMs, which tells the supervisor what to run.
======================  =============================================================================
"""
