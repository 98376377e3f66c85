"""The calls that a test made, read from the audit logs of all partitions."""

from __future__ import annotations

import re
import time
import warnings
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final

from hsm_pool.client import audit_calls, real_clock
from hsm_pool.client.audit_records import Entry, read_entries
from hsm_pool.client.errors import CallIndefinite, PoolUnreachable
from hsm_pool.client.pool import Pool
from hsm_pool.client.region_files import condition
from hsm_pool.client.region_pair import region_directories
from hsm_pool.common import held_faults
from hsm_pool.common.audit.audit_record import AuditRecord
from hsm_pool.common.audit.audited_operations import TRAITS
from hsm_pool.common.azure.region import LINK_CLIENT
from hsm_pool.errors import AvailabilityError
from mhsm.audit.v1 import audit_pb2

__all__ = ["AuditedCall", "Calls"]

_WORD: Final = re.compile("[A-Z][a-z]*|[a-z]+")
_OMITTED_PRINCIPALS: Final = ("", "client/administrator", f"client/{LINK_CLIENT}")
"""The pool itself, the client that the fixtures use, and the link between regions."""
_PARTITION_DOWN: Final = (AvailabilityError, PoolUnreachable, CallIndefinite)
_RESTART_SECONDS: Final = 60.0
_POLL_SECONDS: Final = 0.1


@dataclass(frozen=True, slots=True)
class AuditedCall:
    """One request that the pool audited."""

    operation: str
    """The audit record's operationName, such as "SecretGet"."""
    vault: str
    """The vault of the object; "" for the Managed HSM, and for a call that names no object."""
    name: str
    """The name of the key, secret or certificate; "" for a call that names none."""
    status: int
    """The HTTP status of the audit record: 200 for every success."""
    caller: str
    """The object id of a token's principal, or client/NAME."""
    record: Mapping[str, Any] = field(repr=False, compare=False)
    """The whole audit record."""
    region: str = ""
    """The region that served the request; "" if the Managed HSM is not extended."""


class Calls:
    """Reads the requests that the pool has audited since the test started.

    It omits the pool's internal requests, and requests by the administrator client that the fixtures use.
    With a second region, it reads the logs of the regions that are not stopped.
    """

    def __init__(self, administrator: Pool) -> None:
        self._pool = administrator
        self._starts = {partition.index: 0 for partition in administrator.connection.partitions}
        self.clear()

    def clear(self) -> None:
        """Exclude all calls made so far from later results, for example those that prepared the test."""
        self._since = real_clock.timestamp()
        for partition in self._starts:
            # If the partition is down, the time alone selects its records.
            with suppress(*_PARTITION_DOWN, OSError):
                self._starts[partition] = self._size(partition)

    def _size(self, partition: int) -> int:
        if _reads_disk(self._pool, partition):
            from hsm_pool.tools.chaos.log_files import LogFiles  # slow to import

            return LogFiles(self._pool.connection.partitions[partition]).size()
        return self._pool.call(audit_calls.get_checkpoint(), partition).size

    def find(self, operation: str = "", *, name: str = "") -> list[AuditedCall]:
        """Return the audited calls in order, optionally filtered by ``operation`` or by object ``name``.

        A damaged audit record is skipped with a warning.

        Raises:
            MHSMError: No fault is held, and a partition is paused or has not restarted within a minute.
            ValueError: ``operation`` is not a name of the audit log, such as GetSecret for SecretGet.
                Returning an empty list would wrongly suggest that there was no such call.
        """
        _check_operation(operation)
        records = {}
        for region, pool, starts in self._logs():
            for partition, start in starts.items():
                for _, index, record in self._read(pool, partition, start):
                    key = record.correlation_id if record.is_replicated else (partition, index)
                    records[region, key] = region, record
        ordered = sorted(records.values(), key=lambda entry: (entry[1].time, entry[1].correlation_id))
        calls = [_audited_call(*entry) for entry in ordered if entry[1].principal not in _OMITTED_PRINCIPALS]
        return [
            call
            for call in calls
            if operation in {"", call.operation} and name.lower() in {"", call.name.lower()}
        ]

    def operations(self) -> list[str]:
        """Return the operation name, such as SecretGet, of each audited call, in order."""
        return [call.operation for call in self.find()]

    def _logs(self) -> Iterator[tuple[str, Pool, dict[int, int]]]:
        """Yield each running region's name, a client, and the first index to read in each partition."""
        own = Path(self._pool.connection.data_directory).resolve()
        for region, directory in (
            region_directories(self._pool.connection.data_directory) or {"": own}
        ).items():
            if condition(directory) != "running":
                continue
            if directory == own:
                yield region, self._pool, self._starts
            else:  # its logs may have been replaced during the test
                with Pool.connect(directory, "administrator") as other:
                    yield region, other, dict.fromkeys(self._starts, 0)

    def _read(self, pool: Pool, partition: int, start: int) -> Iterator[Entry]:
        if _reads_disk(pool, partition):
            from hsm_pool.tools.chaos.log_files import LogFiles  # slow to import

            yield from LogFiles(pool.connection.partitions[partition]).read(self._since, warnings.warn, start)
            return
        request = audit_pb2.QueryRecordsRequest(start_index=start, from_time=self._since)
        deadline = real_clock.monotonic() + _RESTART_SECONDS
        while True:
            try:
                yield from read_entries(pool, partition, request, warnings.warn)
            except _PARTITION_DOWN as error:
                if real_clock.monotonic() > deadline:
                    error.add_note(f"the audit log of partition {partition} is needed: call heal() first")
                    raise
                time.sleep(_POLL_SECONDS)
            else:
                return


def _reads_disk(pool: Pool, partition: int) -> bool:
    """While a fault is held, a partition may be unable to respond, or to check the caller's role."""
    connection = pool.connection
    return connection.partitions[partition].is_here and bool(
        held_faults.read(Path(connection.data_directory))
    )


def _check_operation(operation: str) -> None:
    if not operation or operation in TRAITS:
        return
    for audited in TRAITS:
        if _words(audited) == _words(operation):
            raise ValueError(f"operation must be spelled as in the audit log: use {audited}, not {operation}")
    raise ValueError(f"operation must be a name of the audit log, such as SecretGet, got {operation!r}")


def _words(operation: str) -> frozenset[str]:
    """Split an operation name into lowercase words, so that different spellings can be compared.

    For example, SecretGet, GetSecret and get_secret give the same result. The word "key" is dropped, so that
    KeySign and Sign also give the same result.
    """
    return frozenset(map(str.lower, _WORD.findall(operation))) - {"key"}


def _audited_call(region: str, record: AuditRecord) -> AuditedCall:
    return AuditedCall(
        operation=record.operation,
        vault=record.vault,
        name=record.object_id.rpartition("/")[2],
        status=record.status,
        caller=record.principal,
        record=record.document,
        region=region,
    )
