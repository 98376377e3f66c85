"""Azure Resource Manager. docs/development/extending.md shows how to add a resource type.

======================  =============================================================================
engine                  Applies Resource Manager's conventions to each request, and calls a provider.
provider                The interface between the engine and a resource type.
authorization, lists    The conventions for RBAC, and for filters and paging.
compat, request_rules   Findings and rejections, and the rules that apply to several types.
locks                   Management locks: the resource type and its enforcement.
scope_guard             Keeps a deletion from overlapping with a write in its scope.
fields, stored          Helpers for providers: common fields, and resources that are plain documents.
encrypted               The helper for types that have a customer-managed key.
root_keys, key_client   Wraps such a resource's root key, through requests to a vault or Managed HSM.
apps, app_references    The settings of recorded apps, and the check of their Key Vault references.
providers/              One module for each resource type or family of types.
deployments/            Template deployments, which are clients of the engine.
event_grid/             Subscriptions to the events of vaults, and their delivery to webhooks.
service                 Assembles the engine and its providers.
first_pool              The client of the pool that stores vaults and role assignments.
state                   The file of groups and Managed HSMs, which tells the supervisor what to run.
======================  =============================================================================
"""
