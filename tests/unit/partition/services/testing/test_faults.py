"""Validation of new faults."""

from __future__ import annotations

import math

import pytest

from hsm_pool.errors import InvalidField
from hsm_pool.partition.core.model import ConnectionReset, Fault
from hsm_pool.partition.services.pipeline.operations import OPERATIONS, Kind, Load
from hsm_pool.partition.services.testing import fault_targets
from hsm_pool.partition.services.testing.faults import checked


@pytest.mark.parametrize(
    ("fault", "field"),
    [
        (Fault(count=1), "status"),
        (Fault(status=200), "status"),
        (Fault(status=500, connection_reset=ConnectionReset.AFTER), "connection_reset"),
        (Fault(latency_ms=1, retry_after_seconds=1), "retry_after_seconds"),
        (Fault(status=403, retry_after_seconds=1), "retry_after_seconds"),
        (Fault(status=429, retry_after_seconds=-1), "retry_after_seconds"),
        (Fault(latency_ms=60_001), "latency_ms"),
        (Fault(status=500, count=0), "count"),
        (Fault(status=500, rate=0.0), "rate"),
        (Fault(status=500, rate=1.1), "rate"),
        (Fault(status=500, rate=math.nan), "rate"),
        (Fault(status=500, seed=1), "seed"),
        (Fault(status=500, rate=0.5, seed=2**64), "seed"),
        (Fault(status=500, operations=("KeyGet",) * 33), "operations"),
        (Fault(status=500, operations=("StreamOperations",)), "operations"),
        (Fault(status=500, vault="not a name"), "vault"),
        (Fault(status=500, vault="kv1", operations=("VaultPut",)), "vault"),
        (Fault(status=500, name="db", operations=("VaultPut",)), "name"),
        (Fault(status=500, name="keys/db"), "name"),
        (Fault(status=500, skip=-1), "skip"),
    ],
)
def test_an_invalid_fault_is_rejected(fault: Fault, field: str) -> None:
    with pytest.raises(InvalidField) as rejected:
        checked(fault)
    assert rejected.value.metadata["field"] == field


def test_operations_are_stored_under_their_audit_names() -> None:
    fault = checked(Fault(status=500, operations=("sign", "KeySign", "SECRETGET")))
    assert fault.operations == ("KeySign", "SecretGet")


def test_a_misspelled_operation_gets_a_suggestion() -> None:
    with pytest.raises(InvalidField, match="such as SecretList"):
        checked(Fault(status=500, operations=("SecretLst",)))


def test_only_ordinary_client_requests_can_get_a_fault() -> None:
    for method in fault_targets.METHODS:
        rule = OPERATIONS[method]
        assert rule.callers == {Kind.CLIENT}
        assert not (rule.testing or rule.polled or rule.load is Load.CONTROL)
