"""HTTP routes of the test controls. They are the simulator's own, and have no counterpart in Azure."""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any, Final

from hsm_pool.common import durations
from hsm_pool.common.json_fields import JsonFields
from hsm_pool.errors import InvalidField
from hsm_pool.partition.api.rest.call import Response, RestCall, Route
from hsm_pool.partition.audit.record import timestamp
from hsm_pool.partition.core.commands import FaultsReply, Reply
from hsm_pool.partition.core.model import ConnectionReset, Fault
from hsm_pool.partition.services.registry import Services
from hsm_pool.partition.services.testing.clock import ClockReading
from hsm_pool.partition.services.testing.reset import SeededNames
from security_domain.encoding import field_mismatch

_SERVICE: Final = "/mhsm.testing.v1.TestingService/"
_LATEST_RESET: Final = "/mhsm.resources.v1.ResourceManager/GetLatestReset"
_RESETS: Final = {"before": ConnectionReset.BEFORE, "after": ConnectionReset.AFTER}
_FAULT_FIELDS: Final = (
    "status",
    "retry_after_seconds",
    "latency_ms",
    "response_latency_ms",
    "connection_reset",
    "count",
    "rate",
    "seed",
    "operations",
    "vault",
    "failover",
    "skip",
    "name",
)
_FAULT_ID: Final = re.compile(r"[0-9]{1,18}")


class TestingRoutes:
    def __init__(self, services: Services) -> None:
        self._services = services

    def routes(self) -> Sequence[Route]:
        return (
            Route("GET", "/_mhsm/clock", _SERVICE + "GetClock", self._get_clock),
            Route("POST", "/_mhsm/clock/advance", _SERVICE + "AdvanceClock", self._advance_clock),
            Route("POST", "/_mhsm/faults", _SERVICE + "AddFault", self._add_fault),
            Route("GET", "/_mhsm/faults", _SERVICE + "ListFaults", self._list_faults),
            Route("DELETE", "/_mhsm/faults", _SERVICE + "ClearFaults", self._clear_faults),
            Route("DELETE", "/_mhsm/faults/<id>", _SERVICE + "ClearFaults", self._clear_faults),
            Route("PUT", "/_mhsm/roleDelay", _SERVICE + "SetRoleDelay", self._set_role_delay),
            Route("POST", "/_mhsm/baseline", _SERVICE + "SetBaseline", self._set_baseline),
            Route("POST", "/_mhsm/reset", _SERVICE + "Reset", self._reset),
            Route("GET", "/_mhsm/reset", _LATEST_RESET, self._latest_reset),
        )

    def _set_baseline(self, request: RestCall) -> Response:
        fields = _fields(request, "vaults", "objects", "role_assignments", "role_definitions", "replace")
        grants = [
            (item.string("principal_id"), item.string("role_definition_id"), item.string("scope"))
            for item in fields.objects("role_assignments")
        ]
        names = SeededNames(
            fields.strings("vaults") or (),
            fields.strings("objects") or (),
            grants,
            bool(fields.flag("replace")),
            fields.strings("role_definitions") or (),
        )
        self._services.resets.set_baseline(request.call, names, request.mutation(lambda _: {}))
        return Response({})

    def _reset(self, request: RestCall) -> Response:
        if request.http.body and request.body():
            raise InvalidField("the request body must be empty", field="")
        remaining = self._services.resets.reset(request.call, request.mutation(lambda _: {}))
        return Response({"remaining_objects": remaining}, 202 if remaining else 200)

    def _latest_reset(self, request: RestCall) -> Response:
        reset_id, offset_ms = self._services.resets.latest(request.call)
        return Response({"reset_id": reset_id, "clock_offset_ms": offset_ms})

    def _get_clock(self, request: RestCall) -> Response:
        return Response(_clock(self._services.clock.read(request.call)))

    def _advance_clock(self, request: RestCall) -> Response:
        reading = self._services.clock.advance(
            request.call, _seconds(request), request.mutation(lambda _: {})
        )
        pending = reading.pending_actions
        return Response({**_clock(reading), "pending_actions": pending}, 202 if pending else 200)

    def _set_role_delay(self, request: RestCall) -> Response:
        seconds = _seconds(request)
        mutation = request.mutation(lambda _: {"delay_seconds": seconds})
        return Response(self._services.roles.set_delay(request.call, seconds, mutation))

    def _add_fault(self, request: RestCall) -> Response:
        fields = _fields(request, *_FAULT_FIELDS)
        rate = fields.value.get("rate")
        if isinstance(rate, bool) or not isinstance(rate, int | float | None):
            raise InvalidField("rate must be a number", field="rate")
        fault = Fault(
            status=fields.number("status"),
            retry_after_seconds=fields.number("retry_after_seconds"),
            latency_ms=fields.number("latency_ms"),
            response_latency_ms=fields.number("response_latency_ms"),
            connection_reset=fields.choice("connection_reset", _RESETS, ConnectionReset.NONE),
            count=fields.find("count", int),
            rate=rate,
            seed=fields.number("seed"),
            operations=tuple(fields.strings("operations") or ()),
            vault=fields.string("vault"),
            failover=bool(fields.flag("failover")),
            skip=fields.number("skip"),
            name=fields.string("name"),
        )
        mutation = request.mutation(lambda reply: _faults(reply)[0])
        return Response(self._services.faults.add(request.call, fault, mutation), 201)

    def _list_faults(self, request: RestCall) -> Response:
        return Response({"faults": [_fault(fault) for fault in self._services.faults.all(request.call)]})

    def _clear_faults(self, request: RestCall) -> Response:
        text = request.names.get("id")
        if text is not None and not _FAULT_ID.fullmatch(text):
            raise InvalidField("the fault's id must be a number", field="id")
        mutation = request.mutation(lambda reply: {"faults": _faults(reply)})
        return Response(self._services.faults.clear(request.call, int(text) if text else None, mutation))


def _fields(request: RestCall, *known: str) -> JsonFields:
    """Parse the request body, and reject fields other than ``known``.

    If a misspelled field were ignored, the caller's test would silently check something other than intended.
    """
    body = request.body()
    if mismatch := field_mismatch(body, [], known):
        raise InvalidField(f"request body: {mismatch}", field="")
    return JsonFields(body)


def _seconds(request: RestCall) -> int:
    duration_ms = durations.parse_ms(_fields(request, "duration").string("duration"), "duration")
    return durations.whole_seconds(duration_ms, "duration")


def _clock(reading: ClockReading) -> dict[str, Any]:
    return {"now": timestamp(reading.now_ms), "offset_seconds": reading.offset_ms // 1000}


def _faults(reply: Reply) -> list[dict[str, Any]]:
    assert isinstance(reply, FaultsReply)
    return [_fault(fault) for fault in reply.faults]


def _fault(fault: Fault) -> dict[str, Any]:
    return {
        "id": fault.fault_id,
        "status": fault.status or None,
        "retry_after_seconds": fault.retry_after_seconds or None,
        "latency_ms": fault.latency_ms,
        "response_latency_ms": fault.response_latency_ms,
        "connection_reset": fault.connection_reset.name.lower() if fault.connection_reset else None,
        "count": fault.count,
        "rate": fault.rate,
        "seed": fault.seed,
        "operations": fault.operations,
        "vault": fault.vault or None,
        "matched": fault.matched,
        "injected": fault.injected,
        "failover": fault.failover,
        "skip": fault.skip,
        "name": fault.name or None,
    }
