"""Recognizes the audit records of the reads with which the console fills its pages.

The console shares its identity with ``mhsm`` commands and gRPC programs, and a record does not name the
program that sent a request. The console therefore notes when each of its reads was in progress.
"""

from __future__ import annotations

import math
import threading
import time
from collections import defaultdict, deque
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from datetime import datetime
from typing import Any, Final, TypeVar

from hsm_pool.client.calls import Call
from hsm_pool.client.connection import Connection
from hsm_pool.client.pool import Pool
from hsm_pool.client.transport.token_cache import Metadata
from hsm_pool.common import fault_exemption
from hsm_pool.common.audit.audit_record import AuditRecord
from hsm_pool.partition.services.pipeline.operations import OPERATIONS

T = TypeVar("T")

_READS_MAX: Final = 2_000
"""The number of reads that are remembered for each caller and operation."""
_AUDIT_NAMES: Final = {method.rpartition("/")[2]: rule.audit_name for method, rule in OPERATIONS.items()}


class OwnReads:
    """The start and end times of the console's recent reads, in Unix seconds. Thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._spans: dict[tuple[str, str], deque[list[float]]] = defaultdict(lambda: deque(maxlen=_READS_MAX))

    @contextmanager
    def in_progress(self, caller: str, operation: str) -> Iterator[None]:
        """Note that the console sends ``operation`` as ``caller`` (client/NAME or token/ID) in this block."""
        span = [time.time() - 0.001, math.inf]  # a record's time is rounded down to milliseconds
        with self._lock:
            self._spans[caller, operation].appendleft(span)
        try:
            yield
        finally:
            span[1] = time.time()

    def includes(self, record: AuditRecord) -> bool:
        """Return whether an audit record has the caller, operation and time of one of the console's reads."""
        with self._lock:
            spans = self._spans.get((record.caller, record.operation))
            if not spans:
                return False
            at = datetime.fromisoformat(record.time).timestamp()
            return any(start <= at <= end for start, end in spans)


class ConsolePool(Pool):
    """A client that notes its reads in ``own_reads``, and to which injected faults do not apply.

    ``caller`` is its identity in the audit log.
    """

    def __init__(
        self, connection: Connection, client: str, own_reads: OwnReads, caller: str, **options: Any
    ) -> None:
        super().__init__(connection, client, **options)
        self._own_reads, self._caller = own_reads, caller

    def _metadata(self) -> Metadata:
        return (*(super()._metadata() or ()), fault_exemption.METADATA)

    def _run(self, call: Call[T]) -> T:
        with self._record_read(call):
            return super()._run(call)

    def _at(self, call: Call[T], index: int) -> T:
        with self._record_read(call):
            return super()._at(call, index)

    @contextmanager
    def _record_read(self, call: Call[T]) -> Iterator[None]:
        # Revealing a secret is the user's own action, and must stay visible.
        hidden = call.kind == "read" and call.method != "GetSecret"
        operation = _AUDIT_NAMES.get(call.method, call.method)
        with self._own_reads.in_progress(self._caller, operation) if hidden else nullcontext():
            yield
