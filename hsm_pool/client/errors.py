"""Errors raised by the client itself. Errors returned by the pool are in :mod:`hsm_pool.errors`."""

from hsm_pool.common.network.rpc_errors import (
    CallIndefinite,
    CallRefused,
    PoolClosed,
    PoolUnreachable,
    SignatureInvalid,
)
from hsm_pool.common.network.rpc_errors import ClientError as ClientError  # noqa: PLC0414
from hsm_pool.common.network.rpc_errors import from_rpc as from_rpc  # noqa: PLC0414
from hsm_pool.common.network.rpc_errors import from_status as from_status  # noqa: PLC0414
from hsm_pool.errors import CommitUnknown, FaultInjected, MHSMError, StoreUnavailable

__all__ = ["CallIndefinite", "CallRefused", "NoResponse", "PoolClosed", "PoolUnreachable", "SignatureInvalid"]


class NoResponse(CallIndefinite):
    """A read or a cryptographic operation timed out, or its connection broke. Nothing was changed.

    It is a subclass of CallIndefinite so that a handler of that class catches every lost response.
    """

    definite = True


def for_read(error: MHSMError) -> MHSMError:
    """Return the definite form of an error, for a call that changes nothing and so has no unknown outcome."""
    if error.definite:
        return error
    if isinstance(error, CallIndefinite):
        return NoResponse(error.message.removesuffix("; the outcome is not known"))
    if isinstance(error, CommitUnknown):
        if "fault_id" in error.metadata:
            return FaultInjected(error.message, **error.metadata)
        return StoreUnavailable("the store did not respond")
    error.definite = True
    return error
