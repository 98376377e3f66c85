"""The partition's gRPC and REST APIs, which translate requests into calls to its services.

They contain no business rules, and reject requests that cannot be expressed as such a call.
"""
