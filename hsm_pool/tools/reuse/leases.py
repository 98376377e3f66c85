"""Gives a run exclusive use of a seeded pool: an idle one if possible, otherwise a new one."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

from hsm_pool import limits
from hsm_pool.client import real_clock
from hsm_pool.common.files.file_locks import try_lock
from hsm_pool.common.process import interpreter
from hsm_pool.seed import Seed
from hsm_pool.tools.reuse import fingerprint, reaper
from hsm_pool.tools.reuse.slots import Slot, all_slots

_PREPARE_SECONDS: Final = 120


@dataclass(frozen=True, slots=True)
class Lease:
    directory: Path
    message: str = ""
    """Tells the user whether the pool was reused, and if not, why."""
    seed_findings: Sequence[dict[str, Any]] = ()
    """The compatibility findings of the seed, which the reset has removed from the pool."""


@contextmanager
def lease(
    options: Sequence[str], seeds: Sequence[Seed], start: Callable[[Path], None], *, allow_threads: bool
) -> Iterator[Lease]:
    """Yield a pool in its seeded state, and leave it running afterwards.

    ``start`` starts a testing pool with ``options`` in a new data directory, and applies ``seeds``. Without
    ``allow_threads``, gRPC, which starts threads, runs in a child process.

    Raises:
        OSError: The directory of reusable pools is not private to this user, or cannot be written.
    """
    wanted, slots = fingerprint.compute(options, seeds), all_slots()
    prepare = _prepare if allow_threads else _prepare_in_child
    reason = "no idle pool has the same seed, options and simulator"
    for slot in slots:
        reaper.ensure_running(slot)  # a reboot leaves the directories behind
    for slot in (slot for slot in slots if slot.fingerprint == wanted and slot.last_used()):
        with try_lock(slot.path) as descriptor:
            if descriptor is None:
                continue
            reason, findings = prepare(slot, "restore")
            if not reason:
                with _in_use(slot):
                    yield Lease(slot.pool, "reused a pool", findings)
                return
            slot.retire()
    slot = Slot.create(wanted)
    with try_lock(slot.path):  # other processes ignore a slot that has no files yet
        slot.reaper_lock.touch()
        reaper.ensure_running(slot)
        start(slot.pool)
        problem, findings = prepare(slot, "save")
        if fingerprint.compute(options, seeds) != wanted:
            problem = "the simulator, its packages or SSL_CERT_FILE changed during the start"
            slot.retire()
        detail = f", which cannot be reused: {problem}" if problem else f": {reason}"
        with _in_use(slot):
            yield Lease(slot.pool, f"started a new pool{detail}", findings)


def retire_excess(current: Slot, began: float) -> None:
    """Retire the least recently used pools. Those used since the run ``began`` may be its other workers'."""
    slots = [slot for slot in all_slots() if slot.last_used()]
    others = [slot for slot in slots if slot.fingerprint != current.fingerprint and slot.last_used() < began]
    for slot in (*slots[limits.REUSE_POOLS_MAX :], *others[limits.REUSE_OTHER_POOLS_MAX :]):
        slot.retire()


@contextmanager
def _in_use(slot: Slot) -> Iterator[None]:
    began = real_clock.time()
    slot.mark_used()
    try:
        yield
    finally:
        slot.mark_used()
        retire_excess(slot, began)


def _prepare(slot: Slot, action: str) -> tuple[str, list[dict[str, Any]]]:
    from hsm_pool.tools.reuse import seeded_state  # slow: it imports grpc

    return seeded_state.prepare(slot, action)


def _prepare_in_child(slot: Slot, action: str) -> tuple[str, list[dict[str, Any]]]:
    from hsm_pool.node.process_control.processes import with_parent_death_signal  # slow to import

    command = interpreter.module_command(f"{__package__}.seeded_state", str(slot.path), action)
    try:
        # In its own session, the child does not receive Ctrl-C and print a traceback. This call kills it.
        output = subprocess.check_output(
            with_parent_death_signal(command), start_new_session=True, timeout=_PREPARE_SECONDS
        )
    except subprocess.SubprocessError:
        return "the reset did not finish", []
    problem, findings = json.loads(output)
    return problem, findings
