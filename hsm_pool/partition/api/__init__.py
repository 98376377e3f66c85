"""The partition's gRPC and REST APIs, which translate requests into calls to its services.

The APIs contain no business rules. They do reject requests that cannot be translated into a service call.
"""
