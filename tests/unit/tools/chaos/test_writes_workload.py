"""The writes workload detects a retry that is executed twice, without the help of a fault (G1)."""

from __future__ import annotations

import random
import threading
from contextlib import closing, suppress
from typing import Any, cast

import pytest

from hsm_pool.errors import MHSMError
from hsm_pool.partition.core import idempotency
from hsm_pool.tools.chaos.observations import Findings, Observations
from hsm_pool.tools.chaos.workloads.workload import WorkloadContext
from hsm_pool.tools.chaos.workloads.writes import Writes
from tests.support.in_process.pool import InProcessPool


def findings_of(pool: InProcessPool, seed: int) -> list[str]:
    stop = threading.Event()
    findings, rng = Findings(stop), random.Random(seed)
    context = WorkloadContext(cast("Any", pool), Observations(), findings, seed, "", "", stop)
    with closing(Writes(context)) as writes:
        writes.prepare()
        for _ in range(100):
            with suppress(MHSMError):  # a read may time out on a busy machine
                writes.step(0, rng)
            if "failed when repeated" in "".join(findings.texts):
                break
        assert findings.texts or writes.report()["repeated"]
    return findings.texts


@pytest.mark.slow
def test_a_repeated_write_must_not_be_executed_again(
    api_pool: InProcessPool, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert findings_of(api_pool, 1) == []
    monkeypatch.setattr(idempotency, "find_stored_request", lambda *_: None)
    assert "failed when repeated" in "".join(findings_of(api_pool, 2))
