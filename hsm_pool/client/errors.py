"""Errors raised by the client itself. Errors returned by the pool are in :mod:`hsm_pool.errors`."""

from hsm_pool.common.rpc_errors import (
    CallIndefinite,
    CallRefused,
    ClientError,
    PoolClosed,
    PoolUnreachable,
    SignatureInvalid,
    from_rpc,
    from_status,
    rebuild,
)

__all__ = [
    "CallIndefinite",
    "CallRefused",
    "ClientError",
    "PoolClosed",
    "PoolUnreachable",
    "SignatureInvalid",
    "from_rpc",
    "from_status",
    "rebuild",
]
