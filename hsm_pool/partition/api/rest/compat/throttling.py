"""Counts a vault's requests against Azure's throttling limits."""

from __future__ import annotations

import time
from typing import Final

from hsm_pool.common.azure import compat_rules
from hsm_pool.partition.api.rest import key_documents
from hsm_pool.partition.api.rest.call import RestCall, Route
from hsm_pool.partition.api.rest.compat.violations import Violation
from hsm_pool.partition.api.rest.vault_errors import THROTTLED
from hsm_pool.partition.core.model import KeyPayload
from hsm_pool.partition.services.compat import budgets
from hsm_pool.partition.services.compat.compatibility import Compatibility

_CACHED_WEIGHTS_MAX: Final = 4_096


class Meter:
    """Counts the requests of one route against their vault's rate limit. Thread-safe."""

    def __init__(self, compatibility: Compatibility, route: Route) -> None:
        self._compatibility = compatibility
        self._operation = route.operation.rpartition("/")[2]
        self._budget = budgets.of(self._operation, uses_key=route.path.startswith("/keys/<name>"))
        self._is_weighted = self._budget in (budgets.KEY_CREATION, budgets.KEY_OPERATIONS)
        self._weights: dict[tuple[object, str], int] = {}
        """A cache of the throttling cost of each key version. The cost depends only on properties that never
        change.
        """
        message = f"exceeded the budget for {self._budget.operations}"
        self._exceeded = (Violation(compat_rules.THROTTLING, message, 429, "Throttled", "", THROTTLED),)

    def charge(self, request: RestCall) -> tuple[Violation, ...]:
        """Count a request against its vault's rate limit, and return a violation if it exceeds the limit."""
        call, units = request.call, 1
        if self._is_weighted:
            units = self._weights.get((call.record.object_id, call.record.key_version)) or self._weigh(
                request
            )
            call.record.throttling_units = units
        covered = self._compatibility.budgets.spend(call.vault, self._budget, units, time.monotonic())
        return () if covered else self._exceeded

    def _weigh(self, request: RestCall) -> int:
        if self._operation == "CreateKey":
            return budgets.creation_weight(software=not key_documents.requests_hsm_key(request.fields()))
        record = request.call.record
        object_id = record.object_id or request.select_object().object_id
        version = self._compatibility.stored_version(object_id, record.key_version)
        if version is None or not isinstance(version.payload, KeyPayload):
            return 1
        if self._budget is budgets.KEY_CREATION:
            return budgets.creation_weight(software=version.payload.software)
        if len(self._weights) >= _CACHED_WEIGHTS_MAX:
            self._weights.clear()
        weight = self._weights[object_id, version.version_id] = budgets.operation_weight(version.payload)
        return weight
