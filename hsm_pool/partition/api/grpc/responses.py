"""Limits the memory used by responses that clients have not read yet.

Admission control counts a call only until its handler returns. gRPC then buffers the response until the
client reads it, and this module counts those bytes. A caller with too many unread bytes is rejected until it
reads them or disconnects.
"""

from __future__ import annotations

from typing import Any

import grpc

from hsm_pool import limits
from hsm_pool.errors import Overloaded
from hsm_pool.partition.api.grpc.call_watch import CallWatch
from hsm_pool.partition.api.grpc.quotas import Quotas


class UnreadResponses:
    """Tracks one listener's large unread responses. Thread-safe; :meth:`close` stops its thread."""

    def __init__(
        self,
        bytes_max: int = limits.UNREAD_BYTES_MAX,
        bytes_of_principal_max: int = limits.UNREAD_BYTES_MAX // 2,
        seconds_max: float = limits.UNREAD_SECONDS_MAX,
    ) -> None:
        self._quotas = Quotas(bytes_max, bytes_of_principal_max)
        self._watch = CallWatch(seconds_max)
        self.close = self._watch.close

    def check(self, principal: str) -> None:
        """Check that the principal may start another call.

        Raises:
            Overloaded: The limit on unread bytes is reached, for this principal or in total.
        """
        if not self._quotas.has_room(principal):
            raise Overloaded("too many responses are waiting to be read by clients").retry_after(
                limits.RETRY_SECONDS_MAX
            )

    def hold(self, principal: str, response: Any, context: grpc.ServicerContext) -> None:
        """Count a response until its call ends, and cancel the call if the client is too slow to read."""
        size = 0 if response is None else response.ByteSize()  # a subscription sends its responses later
        if size < limits.UNREAD_BYTES_COUNTED:
            return
        self._quotas.add(principal, size)
        watched = self._watch.begin(context)

        def release() -> None:
            self._watch.end(watched)
            self._quotas.release(principal, size)

        if not context.add_callback(release):
            release()
