"""Simulator-specific routes that list and clear findings (recorded violations of compatibility rules)."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from hsm_pool import limits
from hsm_pool.common.azure.compat_rules import FINDINGS_PATH, RULES
from hsm_pool.errors import InvalidField
from hsm_pool.partition.api.rest.call import Response, RestCall, Route
from hsm_pool.partition.audit.record import timestamp
from hsm_pool.partition.services.compat.compatibility import Compatibility
from hsm_pool.partition.services.compat.findings import Finding

_SERVICE: Final = "/mhsm.compat.v1.CompatService/"
_RECORD: Final = "/mhsm.resources.v1.ResourceManager/RecordFinding"
_TIME_DIGITS_MAX: Final = 15


class FindingRoutes:
    def __init__(self, compatibility: Compatibility) -> None:
        self._compatibility = compatibility

    def routes(self) -> Sequence[Route]:
        return (
            Route("GET", FINDINGS_PATH, _SERVICE + "ListFindings", self._list),
            Route("POST", FINDINGS_PATH, _RECORD, self._record),
            Route("DELETE", FINDINGS_PATH, _SERVICE + "ClearFindings", self._clear),
        )

    def _list(self, request: RestCall) -> Response:
        since = request.parameter("since") or "0"
        if not (since.isascii() and since.isdigit() and len(since) <= _TIME_DIGITS_MAX):
            raise InvalidField("since must be a Unix time in milliseconds", field="since")
        skipped = request.parameter("skip").split(",") if request.parameter("skip") else []
        if not set(skipped) <= set(map(str, range(limits.PARTITIONS))):
            raise InvalidField("skip must be partition indexes, separated by commas", field="skip")
        run_id = request.parameter("run")
        report = self._compatibility.report(request.call, int(since), run_id, list(map(int, skipped)))
        return Response(
            {
                "findings": [_document(finding) for finding in report.findings],
                "notices": [_document(notice) for notice in report.notices],
                "strict_rules": self._compatibility.strict_rules,
                "missing_partitions": report.missing_partitions,
                "discarded": report.discarded,
            }
        )

    def _record(self, request: RestCall) -> Response:
        self._compatibility.require_reporter(request.call)
        body = request.fields()
        message = body.bounded_string("message", limits.FINDING_MESSAGE_LENGTH_MAX)
        if (rule := RULES.get(body.string("rule"))) is None:
            raise body.field_error("must be the name of a compatibility rule", "rule")
        self._compatibility.record(rule, "", message, request.http.headers.get("user-agent", ""))
        return Response({})

    def _clear(self, request: RestCall) -> Response:
        return Response({"missing_partitions": self._compatibility.clear_findings(request.call)})


def _document(finding: Finding) -> dict[str, Any]:
    rule = RULES[finding.rule]
    return {
        "rule": rule.name,
        "vault": finding.vault,
        "message": finding.message,
        "azure": rule.azure,
        "remedy": rule.remedy,
        "count": finding.count,
        "first_time": timestamp(finding.first_ms),
        "last_time": timestamp(finding.last_ms),
    }
