"""G1: scheduled work runs exactly once, however often the housekeeping role fails over during it.

Each round creates keys to be rotated and deleted keys to be purged, and advances all clocks of the pool by 29
days. It then takes the role from its holder: by kill -9 of the partition or its whole node, by the
controller's command, or by pausing the holder until another partition has the role. Meanwhile a client
recovers one of the deleted keys. The clocks are moved because shipped code has no switch that makes work due.
"""

from __future__ import annotations

import json
import random
import signal
import threading
import uuid
from collections import Counter
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Any, Final, Literal

import grpc
import pytest

from hsm_pool.client.pool import Pool
from hsm_pool.errors import DeletedKeyNotFound, KeyNotFound, MHSMError
from hsm_pool.partition.audit import query
from hsm_pool.tools.chaos.moved_clock import MovedClock, moved_clock
from mhsm.keys.v1 import keys_pb2
from tests.chaos.faults import await_healthy, replay_command
from tests.support.fabric_access import Fabric
from tests.support.running_pool import RunningPool, TestOfficer, until

pytestmark = [
    pytest.mark.chaos,
    pytest.mark.pool,
    pytest.mark.full,
    pytest.mark.longer_with_soak,
    pytest.mark.timeout(3600),
]

Kind = Literal["partition", "node_agent", "relinquish", "pause"]
KINDS: Final[tuple[Kind, ...]] = ("partition", "node_agent", "relinquish", "pause")

FAILOVERS: Final = 10
FAILOVERS_SOAK: Final = 200
KEYS: Final = 5
DAY_MS: Final = 24 * 3600 * 1000
EC: Final[dict[str, Any]] = {"key_type": keys_pb2.KEY_TYPE_EC, "curve": keys_pb2.CURVE_P256}
OCT: Final[dict[str, Any]] = {"key_type": keys_pb2.KEY_TYPE_OCT, "size_bits": 256}


@dataclass(slots=True)
class Results:
    """The accumulated results of all rounds."""

    rotated: list[str] = field(default_factory=list)
    purged: list[str] = field(default_factory=list)
    recovered: list[str] = field(default_factory=list)
    kinds: Counter[str] = field(default_factory=Counter)
    in_the_middle: int = 0
    """Failovers that happened while the work was partly done."""


@pytest.fixture
def clock(tmp_path_factory: pytest.TempPathFactory) -> Iterator[MovedClock]:
    with moved_clock(tmp_path_factory.mktemp("clock") / "moved") as moved:
        yield moved


def holder(fabric: Fabric) -> int | None:
    """Return the partition that reports the housekeeping role, or None unless exactly one does."""
    found = []
    for index in range(3):
        try:
            found += [index] if fabric.status(index).housekeeper else []
        except grpc.RpcError:
            continue
    return found[0] if len(found) == 1 else None


class Round:
    """One failover with due work."""

    def __init__(
        self, pool: RunningPool, fabric: Fabric, client: Pool, results: Results, number: int
    ) -> None:
        self._pool, self._fabric, self._client, self._results = pool, fabric, client, results
        self._to_rotate = [f"turning-{number}-{key}" for key in range(KEYS)]
        self._to_purge = [f"ending-{number}-{key}" for key in range(KEYS)]
        self._to_recover = f"rescued-{number}"

    def create_keys(self) -> None:
        """Create the keys of this round; none of them is due yet."""
        for key, key_id in enumerate(self._to_rotate):
            self._client.create_key(key_id, **(OCT if key % 2 else EC))
            self._client.update_key_rotation_policy(f"keys/{key_id}", time_after_create="P28D")
        for key_id in (*self._to_purge, self._to_recover):
            self._client.create_key(key_id, **OCT)
            self._client.delete_key(f"keys/{key_id}")

    def outstanding(self) -> int:
        """Return how many rotations and purges are outstanding."""
        deleted = {entry.key.name.split("/")[1] for entry in self._client.list_deleted_keys(25)}
        newest = {key_id: self._count(key_id) for key_id in self._to_rotate}
        return len(deleted & set(self._to_purge)) + sum(count < 2 for count in newest.values())

    def fail_over(self, kind: Kind, draw: random.Random) -> None:
        """Take the role from its holder, at once or when the work has begun."""
        until(lambda: holder(self._fabric) is not None, 30, "a holder")
        victim = holder(self._fabric) or 0
        if draw.random() < 0.7:
            until(lambda: self.outstanding() < 2 * KEYS, 60, "the work has begun")
        else:
            threading.Event().wait(draw.random())  # picks a random moment; not synchronization
        self._results.in_the_middle += 0 < self.outstanding() < 2 * KEYS
        self._results.kinds[kind] += 1
        match kind:
            case "relinquish":
                until(lambda: self._relinquished(victim), 30, "the role is given up")
            case "pause":
                with self._pool.paused(victim, "partition"):
                    self._recover()
                    until(lambda: holder(self._fabric) not in {None, victim}, 30, "another holder")
            case _:
                self._pool.send_signal(victim, kind, signal.SIGKILL)
        if kind != "pause":
            self._recover()

    def _relinquished(self, victim: int) -> bool:
        """Tell the holder to relinquish the role; return whether it did.

        Until the clocks of a majority have moved, the command's timestamp is in the future. There may also
        briefly be no partition with a lease to take over.
        """
        code = self._fabric.send("Relinquish", victim)
        assert code in {"OK", "ABORTED", "FAILED_PRECONDITION"}
        return code == "OK"

    def _recover(self) -> None:
        """Try to recover a deleted key: either it was already purged, or it must never be."""
        request_id = str(uuid.uuid4())

        def attempt() -> list[str] | None:
            try:
                self._client.recover_deleted_key(f"keys/{self._to_recover}", request_id)
            except DeletedKeyNotFound:
                return self._results.purged
            except MHSMError as error:
                if error.definite:
                    raise
                return None  # sent to the killed partition; retry until the outcome is known
            return self._results.recovered

        def appended() -> bool:
            outcome = attempt()
            if outcome is not None:
                outcome.append(self._to_recover)
            return outcome is not None

        until(appended, 60, "the outcome of a recovery")

    def finish(self) -> None:
        """Wait until all work is done, then remove the policies so that rotated keys are not due again."""
        until(lambda: self.outstanding() == 0, 120, lambda: f"{self.outstanding()} left to be done")
        for key_id in self._to_rotate:
            self._client.update_key_rotation_policy(f"keys/{key_id}")
        self._results.rotated += self._to_rotate
        self._results.purged += self._to_purge

    def _count(self, key_id: str) -> int:
        return len(list(self._client.list_key_versions(f"keys/{key_id}", 25)))


def discrepancies(pool: RunningPool, results: Results) -> list[str]:
    """Check each key on every partition and in its audit log; return the discrepancies."""
    found = []
    for index in range(3):
        done: Counter[tuple[str, str]] = Counter()
        for _, line in query.records_from(pool.directory / f"nodes/{index}/audit", 0):
            record = json.loads(line)
            if record["resultType"] == "Success":
                done[record["operationName"], record["properties"].get("keyName", "")] += 1
        with pool.client(partition=index) as one:
            for key_id in (*results.rotated, *results.recovered):
                wanted = 2 if key_id in results.rotated else 1
                count = len(list(one.list_key_versions(f"keys/{key_id}", 25)))
                found += [f"partition {index}: {key_id} has {count} versions"] * (count != wanted)
            for key_id in results.purged:
                try:
                    one.get_key(f"keys/{key_id}")
                    found.append(f"partition {index}: {key_id} exists")
                except KeyNotFound:
                    pass
        wanted_records = Counter({("KeyRotateIfDue", key_id): 1 for key_id in results.rotated})
        wanted_records.update({("KeyPurge", key_id): 1 for key_id in results.purged})
        own = {entry: count for entry, count in done.items() if entry[0] in {"KeyRotateIfDue", "KeyPurge"}}
        found += [
            f"partition {index}: {name} of {key_id} is audited {own.get((name, key_id), 0)} times"
            for name, key_id in own.keys() | wanted_records.keys()
            if own.get((name, key_id), 0) != wanted_records[name, key_id]
        ]
    return found


def test_what_is_due_is_done_exactly_once_over_failovers(
    make_pool: Callable[..., RunningPool],
    officers: list[TestOfficer],
    clock: MovedClock,
    soak: bool,
    seed: int,
    request: pytest.FixtureRequest,
) -> None:
    """10 failovers of the housekeeping role (200 with --soak), most in the middle of its work."""
    draw = random.Random(seed)
    pool = make_pool(attended=True, options=("--recoverable-days", "7"))
    pool.activate(officers, 2)
    fabric, results = Fabric(pool), Results()
    count = FAILOVERS_SOAK if soak else FAILOVERS
    kinds = [KINDS[number % len(KINDS)] for number in range(count)]
    draw.shuffle(kinds)
    try:
        with pool.client() as client:
            for number, kind in enumerate(kinds):
                entry = Round(pool, fabric, client, results, number)
                entry.create_keys()
                fabric.ahead_ms += 29 * DAY_MS
                clock.move(fabric.ahead_ms)
                entry.fail_over(kind, draw)
                entry.finish()
                await_healthy(pool)
                pool.await_states(["SERVING"] * 3)
        assert not (differences := discrepancies(pool, results)), "\n".join(
            [*differences[:20], replay_command(request)]
        )
    finally:
        fabric.close()
        pool.down()
    print(f"failovers: {dict(results.kinds)}, {results.in_the_middle} in the middle of the work")
    print(f"rotated {len(results.rotated)}, purged {len(results.purged)}, recovered {len(results.recovered)}")
    assert results.in_the_middle, "no failover interrupted the work, so the test proves little"
