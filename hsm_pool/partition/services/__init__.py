"""The partition's operations, each implemented once and independent of any transport.

The gRPC and REST APIs translate their requests into these calls. Start in ``pipeline/`` with ``operations``,
the table of all calls, and ``pipeline``, the steps that every call goes through. The operations are in
``keys/``, ``vaults/`` and ``admin/``, and ``registry`` creates one instance of each service.
"""
