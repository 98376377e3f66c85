"""The choice of the next fault."""

from __future__ import annotations

import threading

from hsm_pool.tools.chaos.faults.fault import ActiveFault, Fault
from hsm_pool.tools.chaos.injector import FaultInjector


def victims(*available):
    faults = [
        Fault(
            "fault",
            "",
            lambda *_, ok=ok: ActiveFault(str(ok), was_observed=lambda: True),
            lambda _, ok=ok: "" if ok else "rate limit",
        )
        for ok in available
    ]
    injector = FaultInjector(None, faults, 1, threading.Event())
    for _ in range(50):
        with injector.active():
            pass
    return {record.victims for record in injector.injected}


def test_a_fault_with_an_unmet_prerequisite_is_never_injected():
    assert victims(False, False, True) == {"True"}
    assert victims(False) == {"nothing: rate limit"}
