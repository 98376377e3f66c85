"""Injects faults in the background while a test runs, and checks that the pool loses no write."""

from __future__ import annotations

import random
import threading
import warnings
from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from hsm_pool.client import real_clock
from hsm_pool.errors import AccessError, StateError
from hsm_pool.tools.chaos.arrivals import count_arrivals
from hsm_pool.tools.chaos.faults import FAULTS
from hsm_pool.tools.chaos.gate import Gate
from hsm_pool.tools.chaos.injector import FaultInjector
from hsm_pool.tools.chaos.lost_writes import LostWrites
from hsm_pool.tools.chaos.plan import DEFAULT_FAULTS, Plan, PlanRefused, require_no_held_fault
from hsm_pool.tools.chaos.result import FaultRecord, never_observed
from hsm_pool.tools.chaos.under_test import PoolUnderTest

_LINES_MAX: Final = 20


@contextmanager
def inject_faults(
    directory: Path,
    faults: Sequence[str],
    every_seconds: float,
    seed: int | None,
    note: Callable[[str], None] = print,
) -> Iterator[list[FaultRecord]]:
    """Inject faults into a running pool. See ``managed_hsm_chaos.inject_faults`` for the arguments.

    ``note`` receives lines that say what the block proved, and what was not checked.
    """
    plan = Plan(faults=tuple(faults) or DEFAULT_FAULTS, every_seconds=every_seconds)
    require_no_held_fault(directory)
    pool, stop = PoolUnderTest(directory), threading.Event()
    for name in plan.named_faults():
        if why := FAULTS[name].missing(pool):
            raise PlanRefused(f"{name} cannot be injected here: {why}")
    drawn = random.SystemRandom().randrange(2**31) if seed is None else seed
    print(f"chaos: seed={drawn}")  # pytest shows it when the test fails
    injector = FaultInjector(pool, [FAULTS[name] for name in plan.named_faults()], drawn, stop)

    def work() -> None:
        while not injector.wait(every_seconds):
            injector.inject()

    with LostWrites(pool, Gate()) as writes:
        since = real_clock.timestamp()
        with ThreadPoolExecutor(1, "chaos") as executor:
            injecting = executor.submit(work)
            try:
                yield injector.injected
            finally:
                stop.set()
        injecting.result()
        _note_faults(injector.injected, note)
        lost = []
        try:
            epoch = real_clock.time() - real_clock.monotonic()
            arrivals = count_arrivals(pool, since, injector.injected, epoch)
            if arrivals.total:
                note(f"chaos: requests: {arrivals.summary}")
            else:
                note("chaos: unknown: no request of the test arrived at the pool")
            lost = writes.check()
            why_unfinished = writes.why_unfinished
        except (AccessError, StateError) as error:  # the test may have revoked a role or filled the pool
            why_unfinished = str(error)
    if lost:
        raise AssertionError("\n".join([f"acknowledged writes lost: {len(lost)}", *lost[:_LINES_MAX]]))
    if why_unfinished:
        note(f"chaos: unknown: the check for lost writes did not finish: {why_unfinished}")
        warnings.warn(f"chaos: lost writes were not checked: {why_unfinished}", stacklevel=1)
    elif writes.not_checked:
        note(f"chaos: not checked: {', '.join(writes.not_checked)}")


def _note_faults(faults: Sequence[FaultRecord], note: Callable[[str], None]) -> None:
    if not faults:
        note("chaos: unknown: the block ended before the first fault")
    elif not any(fault.had_victims for fault in faults):
        note("chaos: unknown: no fault had an observed effect")
    elif names := never_observed(faults):
        note(f"chaos: not checked: recovery from {', '.join(names)}, because no effect was observed")
