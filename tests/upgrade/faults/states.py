"""The states in which the actions run, and how a new pool enters each."""

from __future__ import annotations

import json
import signal
import socket
import time
import uuid
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from urllib.parse import urlsplit

from tests.integration.cli import outage_table
from tests.integration.cli.outage_table import Step
from tests.support.loopback_machines import ALL, creation
from tests.support.running_pool import PoolAccess, until
from tests.upgrade.released import Program
from tests.upgrade.stored_pool import ACTIVATION

_CREATE = "mhsm key create --type EC --curve P-256"
_KEYS = (f"{_CREATE} signer", f"{_CREATE} dated --expires 2099-01-01T00:00:00Z")
_OFFICERS = "mhsm officers create --output-dir officers"
_OPTIONS = "--testing --payment --no-auto-heal"
_PROBES = 20
_PAUSE_SECONDS = 2
"""Longer than the clocks may differ."""


class Site:
    """A pool in ``home``, and the means to disrupt it. ``stack`` undoes every fault, and stops the pool."""

    def __init__(self, program: Program, home: Path, stack: ExitStack) -> None:
        self.home = home
        self.pool = PoolAccess(home / "mhsm")
        self.machines = [self.pool] * 3
        self._program = program
        self._stack = stack

    def run(self, *lines: str, at: PoolAccess | None = None) -> str:
        """Run commands of the pool's version, and return the output of the last."""
        option = f"--data-dir {(at or self.pool).directory}"
        return self._program.commands(*(f"{line} {option}" for line in lines), home=self.home)[-1].output

    def start(self, kind: str) -> None:
        """Create a pool: "development", "attended" (and active), "inactive" or "machines"."""
        if kind == "machines":
            self._start_machines()
        else:
            self._stack.callback(self.run, "mhsm down")
        if kind in {"attended", "inactive"}:
            self._program.commands(_OFFICERS, home=self.home)
        lines = {
            "development": [f"mhsm up --activate {_OPTIONS}", *_KEYS],
            "attended": [f"mhsm up --attended {_OPTIONS}", *ACTIVATION, *_KEYS],
            "inactive": [f"mhsm up --attended {_OPTIONS}"],
            "machines": [*ACTIVATION, *_KEYS],
        }[kind]
        variables = json.loads(self.run(*lines, "mhsm env --json"))
        (self.home / "environment.json").write_text(json.dumps(variables))
        if kind != "inactive":
            self.pool.await_states(["SERVING"] * 3)

    def _start_machines(self) -> None:
        self._program.commands(*creation("--testing"), home=self.home)
        self.pool = PoolAccess(self.home / "hsm/operator")
        self.machines = [PoolAccess(self.home / f"hsm/machine-{index}") for index in ALL]
        for machine in self.machines:
            self._stack.callback(self.run, "mhsm down", at=machine)
        for start in [
            self._program.start(f"mhsm up --data-dir {m.directory}", self.home) for m in self.machines
        ]:
            start.wait(300)
        self.pool.await_states(["PROVISIONED"] * 3)

    def signal(self, index: int, part: str, number: signal.Signals) -> None:
        machine = self.machines[index]
        (entry,) = (entry for entry in machine.connection.partitions if entry.index == index)
        assert machine.send_signal(machine.connection.partitions.index(entry), part, number)

    def pause(self, *indexes: int, part: str = "partition") -> None:
        for index in indexes:
            self.signal(index, part, signal.SIGSTOP)
            self._stack.callback(self.signal, index, part, signal.SIGCONT)

    def kill(self, *indexes: int) -> None:
        self.pause(*indexes, part="node_agent")  # so that it restarts nothing
        for index in indexes:
            self.signal(index, "partition", signal.SIGKILL)

    def probe_shared_port(self) -> None:
        """Queue connections at each partition, so that the supervisor closes the sockets of silent ones.

        Otherwise chance would decide whether a POST is reset, which Azure's SDK does not retry.
        """
        url = urlsplit(self.pool.connection.rest.url)
        for _ in range(_PROBES):
            self._stack.enter_context(socket.create_connection((url.hostname, url.port)))

    def await_writes(self) -> None:
        """Wait until etcd has a leader, and the leases of the partitions that are down have expired."""
        with self.pool.client(partition=2) as client:
            client.create_key(uuid.uuid4().hex, key_type="EC", curve="P-256")


def _pause_in_turn(site: Site) -> None:
    """Partition 2 resumes alone, and receives the renewals that the others sent during its pause."""
    site.await_writes()  # an idle pool sends no renewals
    for indexes in ([2], [0, 1]):
        site.pause(*indexes)
        time.sleep(_PAUSE_SECONDS)
    site.signal(2, "partition", signal.SIGCONT)


def _restart_alone(site: Site) -> None:
    site.pause(0, 1)
    site.signal(2, "partition", signal.SIGKILL)


def _lose_quorum(site: Site) -> None:
    site.pause(0, 1, part="store_member")
    until(lambda: not any(site.pool.status(index).fresh for index in ALL), 60, "the leases have expired")


def _lock(site: Site) -> None:
    site.run("mhsm down", "mhsm up")
    site.pool.await_states(["LOCKED"] * 3)


@dataclass(frozen=True)
class State:
    """``enter`` disrupts a new pool of this ``kind``. The table's ``steps`` run after the users' actions."""

    enter: Callable[[Site], object]
    steps: tuple[Step, ...] = tuple(outage_table.ACTIVE_POOL)
    kind: str = "development"
    serves: bool = True
    waits: bool = False
    """Whether most actions wait for their deadline. Those that are independent then run concurrently."""
    last_steps: tuple[Step, ...] = ()
    """Steps that end the state."""
    before_each: tuple[str, ...] = ()
    """Commands that restore the state before each action."""
    down: int = 0
    """The partition that the table's steps call ``down``."""


# Some steps that are meant to fail would succeed, and then block the later ones.
_HEALTHY_STEPS = tuple(step for step in outage_table.ACTIVE_POOL if not step.exit_code)
# Faults select only requests for objects, which few of the table's steps send.
_OBJECT_STEPS = tuple(step for step in outage_table.ACTIVE_POOL if step.line.split()[1] in {"key", "apply"})
# "mhsm kill" would resume a partition.
_OUTAGE_STEPS = tuple(step for step in outage_table.ACTIVE_POOL if step.line.split()[1] != "kill")
# "mhsm up" would start the pool.
_STOPPED_STEPS = tuple(step for step in outage_table.ACTIVE_POOL if step.line.split()[1] != "up")
_outage = partial(State, steps=_OUTAGE_STEPS, serves=False, waits=True)


def _failing(options: str) -> State:
    """Fail each action's first requests: more than Azure's SDK retries, but fewer than the Python clients do.

    A fault without an end would last until a call's deadline, where timing decides about the error.
    """
    before_each = ("mhsm fault clear", f"mhsm fault add {options} --count 5")
    return State(lambda _: None, _OBJECT_STEPS, before_each=before_each)


_ERRORS = {
    **{str(status): f"--status {status}" for status in (401, 403, 429, 500, 503)},
    **{f"reset-{when}": f"--connection-reset {when}" for when in ("before", "after")},
}
STATES = {
    "healthy": State(lambda _: None, _HEALTHY_STEPS),
    "one-paused": State(lambda site: site.pause(0)),
    "two-paused": State(lambda site: site.pause(0, 1), tuple(outage_table.CORE)),
    "all-paused": _outage(lambda site: site.pause(*ALL)),
    "paused-in-turn": State(_pause_in_turn, ()),
    "one-killed": State(lambda site: site.kill(0)),
    "two-killed": State(lambda site: site.kill(0, 1)),
    "all-killed": _outage(lambda site: site.kill(*ALL)),
    "restarted-alone": State(_restart_alone, ()),
    "drained": State(lambda site: site.run("mhsm-fabric drain 0")),
    "drained-with-regions": State(lambda site: site.run("mhsm-fabric drain 0"), tuple(outage_table.REGIONS)),
    "no-quorum": _outage(_lose_quorum),
    "stopped": _outage(lambda site: site.run("mhsm down"), steps=_STOPPED_STEPS),
    "locked": State(_lock, kind="attended", serves=False, last_steps=tuple(outage_table.LOCKED_POOL)),
    "inactive": State(lambda _: None, kind="inactive", serves=False, last_steps=tuple(outage_table.NEW_POOL)),
    "machine-off": State(lambda site: site.run("mhsm down", at=site.machines[1]), kind="machines", down=1),
    "machines-paused": State(lambda site: site.pause(*ALL), (), "machines", serves=False, waits=True),
    "fault-latency": State(lambda site: site.run("mhsm fault add --latency 700ms"), _OBJECT_STEPS),
    **{f"fault-{name}": _failing(options) for name, options in _ERRORS.items()},
}


@contextmanager
def site_in(state: State, program: Program, home: Path) -> Iterator[Site]:
    with ExitStack() as stack:
        site = Site(program, home, stack)
        site.start(state.kind)
        state.enter(site)
        if state.serves:
            site.await_writes()
            site.probe_shared_port()
        yield site
