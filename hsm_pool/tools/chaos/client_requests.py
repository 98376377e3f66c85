"""Finds the latest requests of a pool's clients in the audit logs, and the partitions that served them."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from itertools import islice
from typing import Final, NamedTuple

from hsm_pool.client.connection import Connection, PartitionConnection
from hsm_pool.common.audit.audit_record import AuditRecord
from hsm_pool.common.audit.audited_operations import Effect
from hsm_pool.common.azure.region import LINK_CLIENT
from hsm_pool.limits import AUDIT_SCAN_RECORDS_MAX
from hsm_pool.tools.chaos.log_files import LogFiles, LogUnavailable

ADMINISTRATOR: Final = "client/administrator"
"""The principal of the fixtures, the status and the other tools."""
_ENVELOPES: Final = frozenset({"StreamOperations", "StreamCalls", "BatchWrite"})
"""Each operation in these has its own record."""
_OUTSIDE_DATA_PLANE: Final = frozenset(
    {"VaultPut", "VaultPatch", "VaultDelete", "VaultRecover", "VaultPurge", "PaymentHostCommand"}
)
"""These count too. The cloud process sends other requests outside the data plane even if no program runs."""
_EARLIER_REQUESTS: Final = 200
"""How many requests from before the period are read in each log."""


class Request(NamedTuple):
    time: str
    partition: int
    client: tuple[str, str]
    """The identity and the User-Agent, because a record does not identify its connection."""
    is_rest: bool
    is_write: bool
    was_unavailable: bool = False
    """Whether the partition responded that it could not serve the request."""


def is_request(record: AuditRecord) -> bool:
    """Return False for the records that the pool's own processes and polling cause."""
    traits = record.traits
    if record.principal in {"", f"client/{LINK_CLIENT}"} or traits.routine or record.operation in _ENVELOPES:
        return False
    return traits.data_plane or traits.in_vault_log or record.operation in _OUTSIDE_DATA_PLANE


def read(connection: Connection, since: str) -> list[Request]:
    """Return the clients' requests from ``since`` and the last ones before it, oldest first.

    Raises:
        OSError: A log cannot be read on this machine, or has too many records in the period.
    """
    return sorted({request for each in connection.partitions for request in _read_log(each, since)})


def _read_log(partition: PartitionConnection, since: str) -> Iterator[Request]:
    log = LogFiles(partition)
    period = [entry.record for entry in islice(log.read(since, lambda _: None), AUDIT_SCAN_RECORDS_MAX + 1)]
    if len(period) > AUDIT_SCAN_RECORDS_MAX:
        raise LogUnavailable(
            f"partition {partition.index} has more than {AUDIT_SCAN_RECORDS_MAX} new audit records"
        )
    yield from _requests(period)
    earlier = (record for record in islice(log.newest_first(), AUDIT_SCAN_RECORDS_MAX) if record.time < since)
    yield from islice(_requests(earlier), _EARLIER_REQUESTS)


def _requests(records: Iterable[AuditRecord]) -> Iterator[Request]:
    for record in records:
        if is_request(record) and record.principal != ADMINISTRATOR:
            yield Request(
                record.time,
                record.partition,
                (record.identity, record.user_agent),
                is_rest=bool(record.uri),
                is_write=record.traits.effect is not Effect.NONE,
                was_unavailable=record.code == "UNAVAILABLE" and "injectedFault" not in record.properties,
            )
