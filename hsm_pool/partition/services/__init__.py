"""The partition's operations, each implemented once and independent of any transport.

The gRPC and REST APIs translate their requests into calls to these services. Start reading in ``pipeline/``:
its ``operations`` module lists every method, and its ``pipeline`` module has the steps that every call goes
through. The operations are in ``objects/`` (those that all kinds share), ``keys/``, ``vaults/``, ``admin/``,
``payment/`` and ``testing/``. ``compat/`` holds the state of the compatibility rules. The ``registry`` module
creates one instance of each service.
"""
