"""Generates the OpenAPI document for the REST API that partitions serve.

The ``document`` module builds it from the REST routes and the table of operations. The ``exchanges`` module
describes each route's request and response, using the JSON Schema helpers in ``schemas``.
"""
