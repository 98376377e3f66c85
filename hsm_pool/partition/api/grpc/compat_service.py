"""gRPC adapter for :mod:`hsm_pool.partition.services.compat.compatibility`."""

from __future__ import annotations

from hsm_pool.common.azure.compat_rules import RULES
from hsm_pool.partition.api.grpc import convert
from hsm_pool.partition.services.compat.compatibility import Compatibility
from hsm_pool.partition.services.compat.findings import Finding
from hsm_pool.partition.services.pipeline.call import Call
from mhsm.compat.v1 import compat_pb2

_TIME_MS_MAX = 2**63 - 1


class CompatService:
    def __init__(self, compatibility: Compatibility) -> None:
        self._compatibility = compatibility

    def ListFindings(
        self, request: compat_pb2.ListFindingsRequest, call: Call
    ) -> compat_pb2.ListFindingsResponse:
        since_ms = request.since.seconds * 1000 + request.since.nanos // 1_000_000
        report = self._compatibility.report(call, min(max(since_ms, 0), _TIME_MS_MAX))
        return compat_pb2.ListFindingsResponse(
            findings=map(_message, report.findings),
            notices=map(_message, report.notices),
            strict_rules=self._compatibility.strict_rules,
            missing_partitions=report.missing_partitions,
            discarded=report.discarded,
        )

    def ClearFindings(
        self, request: compat_pb2.ClearFindingsRequest, call: Call
    ) -> compat_pb2.ClearFindingsResponse:
        return compat_pb2.ClearFindingsResponse(missing_partitions=self._compatibility.clear_findings(call))


def _message(finding: Finding) -> compat_pb2.Finding:
    rule = RULES[finding.rule]
    return compat_pb2.Finding(
        rule=rule.name,
        vault=finding.vault,
        message=finding.message,
        azure=rule.azure,
        remedy=rule.remedy,
        count=finding.count,
        first_time=convert.timestamp(finding.first_ms),
        last_time=convert.timestamp(finding.last_ms),
    )
