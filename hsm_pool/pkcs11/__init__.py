"""Exposes the pool as PKCS #11 tokens to programs that load p11-kit's client module.

This package is a client of the pool. Start with ``server`` (request handling), then ``application`` (sessions
and handles), ``user`` (objects) and ``operations`` (cryptography). ``calls`` and ``encoding`` implement the
wire protocol. The ``*_calls`` modules have one handler for each function: ``sign_init`` handles C_SignInit.
"""
