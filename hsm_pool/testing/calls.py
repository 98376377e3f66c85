"""The calls that a test made, read from the audit logs of all partitions."""

from __future__ import annotations

import json
import re
import time
from collections.abc import Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, Final

from hsm_pool.client import audit_calls
from hsm_pool.client.pool import Pool
from hsm_pool.common import timestamps
from hsm_pool.errors import AvailabilityError
from mhsm.audit.v1 import audit_pb2

_WORD: Final = re.compile("[A-Z][a-z]*|[a-z]+")
_PAGE_RECORDS: Final = 1_000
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


class Calls:
    """Reads the requests that the pool has audited since the test started.

    It omits the pool's internal requests, and requests by the administrator client that the fixtures use.
    """

    def __init__(self, administrator: Pool) -> None:
        self._pool = administrator
        self._starts = {partition.index: 0 for partition in administrator.connection.partitions}
        self.clear()

    def clear(self) -> None:
        """Exclude all calls made so far from later results, for example those that prepared the test."""
        self._since = timestamps.now()
        for partition in self._starts:
            with suppress(AvailabilityError):  # then the time alone selects this partition's records
                self._starts[partition] = self._pool.call(audit_calls.get_checkpoint(), partition).size

    def find(self, operation: str = "", *, name: str = "") -> list[AuditedCall]:
        """Return the audited calls in order, optionally filtered by ``operation`` or by object ``name``.

        Raises:
            AvailabilityError: A partition is paused, or has not restarted within a minute.
            ValueError: ``operation`` is spelled differently than in the audit log, such as GetSecret for
                SecretGet. Returning an empty list would wrongly suggest that there was no such call.
        """
        records = {}
        for partition in self._starts:
            for index, record in self._read(partition):
                # A change is in the logs of all partitions, and any other call in only one.
                is_change = "sequence" in record["properties"]
                records[record["correlationId"] if is_change else (partition, index)] = record
        ordered = sorted(records.values(), key=lambda record: (record["time"], record["correlationId"]))
        calls = list(filter(None, map(_audited_call, ordered)))
        for audited in {call.operation for call in calls} - {operation}:
            if operation and _words(audited) == _words(operation):
                raise ValueError(
                    f"operation must be spelled as in the audit log: use {audited}, not {operation}"
                )
        return [
            call
            for call in calls
            if operation in {"", call.operation} and name.lower() in {"", call.name.lower()}
        ]

    def operations(self) -> list[str]:
        """Return the operation name, such as SecretGet, of each audited call, in order."""
        return [call.operation for call in self.find()]

    def _read(self, partition: int) -> Iterator[tuple[int, dict[str, Any]]]:
        request = audit_pb2.QueryRecordsRequest(
            start_index=self._starts[partition], from_time=self._since, page_size=_PAGE_RECORDS
        )
        deadline = time.monotonic() + _RESTART_SECONDS
        while True:
            try:
                page = self._pool.call(audit_calls.query_records(request), partition)
            except AvailabilityError:
                if time.monotonic() > deadline:
                    raise
                time.sleep(_POLL_SECONDS)
                continue
            yield from ((record.index, json.loads(record.json)) for record in page.records)
            if not page.next_page_token:
                return
            request.page_token = page.next_page_token


def _words(operation: str) -> frozenset[str]:
    """Split an operation name into lowercase words, so that different spellings can be compared.

    For example, SecretGet, GetSecret and get_secret give the same result. The word "key" is dropped, so that
    KeySign and Sign also give the same result.
    """
    return frozenset(map(str.lower, _WORD.findall(operation))) - {"key"}


def _audited_call(record: Mapping[str, Any]) -> AuditedCall | None:
    """Convert an audit record to an AuditedCall.

    Return None if the request came from the pool itself or from its administrator client, rather than from
    the program under test.
    """
    identity = record["identity"]
    if identity.startswith("token/"):
        caller = identity.removeprefix("token/")
    else:
        caller = identity.split("/", 3)[-1]  # spiffe://POOL/client/NAME
        if not caller.startswith("client/") or caller == "client/administrator":
            return None
    *parents, name = record["properties"].get("keyName", "").split("/")
    vault = parents[0] if parents else record["properties"].get("vault", "")
    return AuditedCall(record["operationName"], vault, name, record["httpStatusCode"], caller, record)
