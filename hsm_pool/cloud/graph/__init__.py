"""Simulates Microsoft Graph: the tenant's applications, service principals and groups (identities.md).

==========================  =========================================================================
api                         Routes and authorization.
lookups                     Finds stored objects, and derives those that exist by name alone.
lists                       Filters and paging.
objects                     Creates, updates and deletes objects, their passwords and group members.
federation                  Federated credentials of applications, and the keys of their issuers.
==========================  =========================================================================
"""
