"""G6: writes to the store that bypass the partitions are detected, live and at the next start.

The attacker has the store's client certificate and its whole history. Each case tampers with a serving pool,
checks that it stops serving, restarts the partitions on the tampered store, checks again, and restores the
store, after which the pool serves again.
"""

from __future__ import annotations

import hashlib
import os
import signal
import threading
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Self

import pytest
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.asymmetric.utils import Prehashed, encode_dss_signature

from hsm_pool.client import calls
from hsm_pool.errors import AvailabilityError, KeyNotUsable, MHSMError, PartitionQuarantined, PoolLocked
from mhsm.keys.v1 import keys_pb2
from mhsm.record.v1 import record_pb2
from tests.selection import full_only
from tests.support.running_pool import RunningPool, TestOfficer, until
from tests.support.store_access import ChainAdvanced, StoreAccess

pytestmark = [pytest.mark.pool, pytest.mark.slow]

DIGEST = hashlib.sha256(b"to be signed").digest()
EC = {"key_type": keys_pb2.KEY_TYPE_EC, "curve": keys_pb2.CURVE_P256}

Dump = dict[str, bytes]


@dataclass
class Scenario:
    """A pool, its public keys, and snapshots of its store."""

    pool: RunningPool
    public_keys: dict[str, ec.EllipticCurvePublicKey] = field(default_factory=dict)
    before: Dump = field(default_factory=dict)
    """Before the key "disabled" was disabled and the key "later" was created."""
    now: Dump = field(default_factory=dict)


@pytest.fixture(scope="module")
def scenario(make_pool: Callable[..., RunningPool], officers: list[TestOfficer]) -> Iterator[Scenario]:
    """An unattended pool, which restarts without officers."""
    scenario = Scenario(make_pool(attended=False))
    scenario.pool.activate(officers, 2)
    populate(scenario)
    yield scenario
    scenario.pool.down()


def populate(scenario: Scenario) -> None:
    """Create keys, snapshot the store, make more changes, and snapshot it again."""
    with scenario.pool.client() as client, StoreAccess(scenario.pool.connection) as store:
        for name in ("first", "second", "disabled"):
            key = client.create_key(name, **EC)
            public = serialization.load_der_public_key(key.public_key_der)
            assert isinstance(public, ec.EllipticCurvePublicKey)
            scenario.public_keys[name] = public
        scenario.before = store.dump()
        client.update_key("keys/disabled", key_attributes=calls.attributes(enabled=False))
        client.create_key("later", **EC)
        scenario.now = store.dump()


# -- what an attacker does ----------------------------------------------------------------


def twins(dump: Dump) -> tuple[str, str]:
    """Return the keys of two records of the same size."""
    by_size: dict[int, str] = {}
    for key, value in sorted(dump.items()):
        if key.startswith("record/"):
            if len(value) in by_size:
                return by_size[len(value)], key
            by_size[len(value)] = key
    raise AssertionError("no two records of the same size")


def changed_records(scenario: Scenario) -> Dump:
    """Return older values of records that were changed since."""
    old = {
        key: value
        for key, value in scenario.before.items()
        if key.startswith("record/") and scenario.now[key] != value
    }
    assert old, "the disabled version is a changed record"
    return old


def flipped(value: bytes, position: int) -> bytes:
    return value[:position] + bytes([value[position] ^ 1]) + value[position + 1 :]


def swap(store: StoreAccess, scenario: Scenario) -> None:
    one, other = twins(scenario.now)
    store.write({one: scenario.now[other], other: scenario.now[one]})


def copy(store: StoreAccess, scenario: Scenario) -> None:
    one, other = twins(scenario.now)
    store.write({one: scenario.now[other]})


def replay(store: StoreAccess, scenario: Scenario) -> None:
    store.write(changed_records(scenario))


def roll_back(store: StoreAccess, scenario: Scenario) -> None:
    store.restore(scenario.before)


def roll_back_in_steps(store: StoreAccess, scenario: Scenario) -> None:
    gone = tuple(key for key in scenario.now if key not in scenario.before)
    store.write({}, gone)
    for prefix in ("record/", "log/", "head"):
        store.write({key: value for key, value in scenario.before.items() if key.startswith(prefix)})


def roll_back_head(store: StoreAccess, scenario: Scenario) -> None:
    store.write({"head": scenario.before["head"]})


def delete(store: StoreAccess, scenario: Scenario) -> None:
    store.write({}, (twins(scenario.now)[0],))


def delete_later(store: StoreAccess, scenario: Scenario) -> None:
    """Delete all records created later, but keep the chain."""
    store.write(
        {}, tuple(key for key in scenario.now if key.startswith("record/") and key not in scenario.before)
    )


def flip(store: StoreAccess, scenario: Scenario) -> None:
    key, _ = twins(scenario.now)
    store.write({key: flipped(scenario.now[key], len(scenario.now[key]) // 2)})


def garbage(store: StoreAccess, scenario: Scenario) -> None:
    store.write({twins(scenario.now)[0]: b"\xff" * 64})


def add(store: StoreAccess, scenario: Scenario) -> None:
    store.write({f"record/{os.urandom(32).hex()}": scenario.now[twins(scenario.now)[0]]})


def change_header(store: StoreAccess, scenario: Scenario) -> None:
    header = record_pb2.PoolHeader.FromString(scenario.now["header"])
    header.sealed_epoch.sealed_pool_keys = flipped(header.sealed_epoch.sealed_pool_keys, 5)
    store.write({"header": header.SerializeToString(deterministic=True)})


def change_file_in_header(store: StoreAccess, scenario: Scenario) -> None:
    header = record_pb2.PoolHeader.FromString(scenario.now["header"])
    header.security_domain_file = header.security_domain_file.replace(b'"required":2', b'"required":3')
    store.write({"header": header.SerializeToString(deterministic=True)})


def break_file_in_header(store: StoreAccess, scenario: Scenario) -> None:
    header = record_pb2.PoolHeader.FromString(scenario.now["header"])
    header.security_domain_file = header.security_domain_file[:-1]
    store.write({"header": header.SerializeToString(deterministic=True)})


def garbage_header(store: StoreAccess, scenario: Scenario) -> None:
    store.write({"header": b"\xff" * 64})


def delete_header(store: StoreAccess, scenario: Scenario) -> None:
    store.write({}, ("header",))


def forge_head(store: StoreAccess, scenario: Scenario) -> None:
    head = record_pb2.Head.FromString(scenario.now["head"])
    forged = record_pb2.Head(sequence=head.sequence + 1, digest=os.urandom(32), mac=head.mac)
    store.write({"head": forged.SerializeToString(deterministic=True)})


def forge_transaction(store: StoreAccess, scenario: Scenario) -> None:
    """Append a transaction that is well formed except for its MACs."""
    head = record_pb2.Head.FromString(scenario.now["head"])
    entry = record_pb2.LogEntry(
        sequence=head.sequence + 1,
        transaction_id=os.urandom(16),
        previous_digest=head.digest,
        table_digest=os.urandom(32),
        mac=os.urandom(32),
    ).SerializeToString(deterministic=True)
    forged = record_pb2.Head(
        sequence=head.sequence + 1, digest=hashlib.sha256(entry).digest(), mac=os.urandom(32)
    )
    store.write(
        {
            f"log/{head.sequence + 1:05d}": entry,
            "head": forged.SerializeToString(deterministic=True),
        }
    )


def garbage_head(store: StoreAccess, scenario: Scenario) -> None:
    store.write({"head": b"\xff" * 64})


def delete_head(store: StoreAccess, scenario: Scenario) -> None:
    store.write({}, ("head",))


def delete_log(store: StoreAccess, scenario: Scenario) -> None:
    store.write({}, (max(key for key in scenario.now if key.startswith("log/")),))


def garbage_renewal(store: StoreAccess, scenario: Scenario) -> None:
    """Write until all have seen it, and once more: each partition overwrites its own twice a second."""
    garbage = {f"fresh/{index}": b"\xff" * 64 for index in range(3)}

    def seen() -> bool:
        store.write(garbage)
        return scenario.pool.states() == ["QUARANTINED"] * 3

    until(seen, 60, "quarantine")
    store.write(garbage)


def wipe(store: StoreAccess, scenario: Scenario) -> None:
    store.write({}, tuple(store.dump()))


Case = tuple[Callable[[StoreAccess, Scenario], None], tuple[str, ...]]

CASES: list[Case] = [
    (swap, ("cannot be decrypted with its id", "swapped")),
    (replay, ("replayed",)),
    (roll_back, ("rolled back",)),
    (delete, ("removed",)),
    (flip, ("cannot be decrypted with its id", "not a valid Envelope", "unknown epoch", "changed")),
    (change_header, ("pool header",)),
    (delete_header, ("pool header",)),
    (forge_head, ("the head of the chain does not have a valid MAC of this pool",)),
    (garbage_renewal, ("renewal",)),
    (copy, ("cannot be decrypted with its id", "changed")),
    (roll_back_in_steps, ("rolled back", "changed", "does not contain", "log entry")),
    (roll_back_head, ("rolled back",)),
    (delete_later, ("removed",)),
    (garbage, ("not a valid Envelope",)),
    (add, ("cannot be decrypted with its id", "added")),
    (change_file_in_header, ("pool header",)),
    (break_file_in_header, ("pool header",)),
    (garbage_header, ("pool header",)),
    (forge_transaction, ("does not have a valid MAC of this pool",)),
    (garbage_head, ("the head of the chain",)),
    (delete_head, ("lost the head",)),
    (delete_log, ("log entry", "does not contain the head")),
    (wipe, ("the pool header is missing", "has lost the head of the chain")),
]


# -- what the pool does -------------------------------------------------------------------


class Observers:
    """Clients of every partition that record each response the pool must not give."""

    def __init__(self, scenario: Scenario) -> None:
        self._scenario = scenario
        self._stop = threading.Event()
        self.wrong: list[str] = []
        self.responses = 0
        self._threads = [threading.Thread(target=self._observe, args=(index,)) for index in range(3)]

    def __enter__(self) -> Self:
        for thread in self._threads:
            thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self._stop.set()
        for thread in self._threads:
            thread.join()

    def _observe(self, index: int) -> None:
        scenario = self._scenario
        with scenario.pool.client(partition=index, timeout_seconds=2.0) as client:
            while not self._stop.wait(0.05):  # so that the partitions have time for anything else
                for name in ("first", "second", "disabled"):
                    try:
                        signature = client.sign(f"keys/{name}", "ES256", DIGEST)
                    except KeyNotUsable:
                        if name != "disabled":
                            self.wrong.append(f"partition {index}: {name} is said to be disabled")
                    except (AvailabilityError, PoolLocked):
                        pass  # unavailability is not a wrong response
                    except MHSMError as error:
                        if error.definite and error.code != "UNAVAILABLE":
                            self.wrong.append(f"partition {index}: {name}: {error.reason}")
                    else:
                        self.responses += 1
                        self._check(index, name, signature)

    def _check(self, index: int, name: str, signature: bytes) -> None:
        if name == "disabled":
            self.wrong.append(f"partition {index}: the disabled key signs")
            return
        half = len(signature) // 2
        der = encode_dss_signature(
            int.from_bytes(signature[:half], "big"), int.from_bytes(signature[half:], "big")
        )
        try:
            self._scenario.public_keys[name].verify(der, DIGEST, ec.ECDSA(Prehashed(hashes.SHA256())))
        except InvalidSignature:
            self.wrong.append(f"partition {index}: {name} signs with another key")


def await_quarantine(scenario: Scenario, words: tuple[str, ...]) -> None:
    """Wait until all partitions are quarantined; check that they report why and reject calls."""
    scenario.pool.await_states(["QUARANTINED"] * 3, 30)
    for index in range(3):
        reason = scenario.pool.status(index).state_reason
        assert any(word in reason for word in words), reason
        with scenario.pool.client(partition=index) as client:
            refused: list[Callable[[], object]] = [
                lambda c=client: c.sign("keys/first", "ES256", DIGEST),  # type: ignore[misc]
                lambda c=client: c.get_key("keys/first"),  # type: ignore[misc]
                lambda c=client: list(c.list_keys()),  # type: ignore[misc]
                lambda c=client: c.create_key("quarantined", **EC),  # type: ignore[misc]
            ]
            for call in refused:
                with pytest.raises(PartitionQuarantined) as error:
                    call()
                assert error.value.reason == "PARTITION_QUARANTINED"


def restart_partitions(pool: RunningPool, while_down: Callable[[], None] = lambda: None) -> None:
    """Stop the partitions, do something, and kill them; their agents start them again."""
    before = [incarnation(pool, index) for index in range(3)]
    for index in range(3):
        pool.send_signal(index, "partition", signal.SIGSTOP)
    while_down()
    for index in range(3):
        pool.send_signal(index, "partition", signal.SIGKILL)
    for index in range(3):
        until(lambda i=index: incarnation(pool, i) > before[i], 40, f"partition {index}'s restart")  # type: ignore[misc]


def incarnation(pool: RunningPool, index: int) -> int:
    status = pool.status(index)
    return status.incarnation if status else 0


def repair(scenario: Scenario) -> None:
    """Restore the store and restart the partitions."""

    def put_back() -> None:
        with StoreAccess(scenario.pool.connection) as store:
            store.restore(scenario.now)

    restart_partitions(scenario.pool, put_back)
    scenario.pool.await_states(["SERVING"] * 3)


@pytest.mark.sampled(count=3)
@pytest.mark.parametrize(
    ("tamper", "words"),
    [CASES[0], *(full_only(*case) for case in CASES[1:])],
    ids=[tamper.__name__ for tamper, _ in CASES],
)
@pytest.mark.guarantee("G6")
def test_tampering_is_noticed_live_and_at_the_next_start(
    scenario: Scenario, tamper: Callable[[StoreAccess, Scenario], None], words: tuple[str, ...]
) -> None:
    """G6: quarantine with the reason, typed errors, and not a single wrong response."""
    scenario.pool.await_states(["SERVING"] * 3)
    try:
        with Observers(scenario) as observers:
            until(lambda: observers.responses > 10, 20, "signatures before")
            with StoreAccess(scenario.pool.connection) as store:
                until(lambda: tampered(store, scenario, tamper), 60, "a moment without writes")
            await_quarantine(scenario, words)
            restart_partitions(scenario.pool)
            await_quarantine(scenario, words)
        assert not observers.wrong
    finally:
        repair(scenario)


def tampered(store: StoreAccess, scenario: Scenario, tamper: Callable[[StoreAccess, Scenario], None]) -> bool:
    """Tamper with the store's current state; return False if the chain advanced meanwhile.

    The chain periodically records audit checkpoints. After one missing from ``scenario.now``, the store could
    not be restored.
    """
    scenario.now = store.dump()
    store.expected_head = scenario.now["head"]
    try:
        tamper(store, scenario)
    except ChainAdvanced:
        return False
    return True


@pytest.mark.full
def test_a_store_rolled_back_under_a_locked_pool_is_noticed_after_the_ceremony(
    make_pool: Callable[..., RunningPool], officers: list[TestOfficer]
) -> None:
    """G6: nothing is detected while no partition holds the keys; the first one to get them detects it."""
    pool = make_pool(attended=True)
    pool.activate(officers, 2)
    scenario = Scenario(pool)
    populate(scenario)
    pool.kill_everything()
    pool.await_states(["LOCKED"] * 3)
    with StoreAccess(pool.connection) as store:
        roll_back(store, scenario)
    with pool.client("administrator") as client:
        begun = client.init_recovery(0)
        for officer in officers[:2]:
            client.submit_share(0, begun.attempt_id, pool.submission(officer, begun))
    with Observers(scenario) as observers:
        until(lambda: pool.states()[0] == "QUARANTINED", 30, "quarantine")
        assert "rolled back" in pool.status(0).state_reason
        # It gives the keys to nobody, so the others stay as they are.
        assert not {"SERVING", "DRAINED"} & set(pool.states())
    assert not observers.wrong
    assert not observers.responses
    pool.down()
