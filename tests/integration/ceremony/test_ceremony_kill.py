"""kill -9 of the ceremony child at every step of every ceremony, and of its partition (G1, G4, G8).

After each kill the pool is unchanged, the old attempt is reported as ended, and the ceremony can be run
again. The last step is killed while in progress, and takes effect either fully or not at all.
tests/integration/ceremony/test_operator_kill.py kills the operator's command.
"""

from __future__ import annotations

import os
import random
import signal
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import pytest

from hsm_pool.errors import CeremonyState, MHSMError, ShareRefused
from mhsm.keys.v1 import keys_pb2
from tests.support.ceremony_scripts import (
    PARTITION,
    Ceremony,
    Participants,
    activate,
    await_stable_states,
    current_domain_file,
    ensure_unlocked,
    lock,
    run_ceremony,
)
from tests.support.running_pool import RunningPool, TestOfficer, changes, until
from tests.support.store_access import StoreAccess

pytestmark = [pytest.mark.pool, pytest.mark.full, pytest.mark.timeout(900)]

EC = {"key_type": keys_pb2.KEY_TYPE_EC, "curve": keys_pb2.CURVE_P256}
DIGEST = bytes(range(32))
ATTEMPTS_MAX = 12


def kill(pool: RunningPool, victim: str) -> None:
    """Kill the child, or the partition and wait for its next incarnation."""
    if victim == "child":
        child = pool.ceremony_child(PARTITION)
        assert child is not None
        os.kill(child, signal.SIGKILL)
        return
    incarnation = pool.status(PARTITION).incarnation
    assert pool.send_signal(PARTITION, "partition", signal.SIGKILL)
    until(
        lambda: (status := pool.status(PARTITION)) is not None and status.incarnation > incarnation,
        60,
        "a new incarnation",
    )


def killed_at_every_step(participants: Participants, name: str, state: str) -> None:
    """Run a ceremony up to each of its steps and kill there; the pool's state must not change.

    A killed partition loses all earlier steps at once, so it is killed only before the last one.
    """
    pool = participants.pool
    number_of_steps = len(participants.script(name).steps)
    for victim, moments in (("child", range(number_of_steps)), ("partition", [number_of_steps - 1])):
        for killed_after in moments:
            where = f"{name}: {victim} killed after {killed_after} of {number_of_steps} steps"
            script = participants.script(name)
            with pool.client("administrator") as client:
                begun = now = script.begin(client)
                for step in script.steps[:killed_after]:
                    now = step(client, now)
                    assert not now.complete, where
                file = pool.file
                kill(pool, victim)
                pool.await_states([state] * 3)
                with pytest.raises(CeremonyState):
                    script.steps[killed_after](client, now)
                assert client.get_ceremony(PARTITION) is None, where
                with pytest.raises(CeremonyState):
                    client.cancel_ceremony(PARTITION, begun.attempt_id)
                again = participants.script(name).begin(client)
                assert (again.accepted, again.attempt_id != begun.attempt_id) == (0, True), where
                client.cancel_ceremony(PARTITION, again.attempt_id)
            assert pool.states() == [state] * 3, where
            assert pool.file == file


def killed_in_the_last_step(
    participants: Participants, name: str, victim: str, delay_seconds: float
) -> Ceremony | None:
    """Kill during the last step; return the ceremony if a response reported it as complete."""
    pool, script = participants.pool, participants.script(name)
    responses: list[Any] = []
    with pool.client("administrator") as client:
        now = script.begin(client)
        for step in script.steps[:-1]:
            now = step(client, now)

        def last() -> None:
            try:
                responses.append(script.steps[-1](client, now))
            except MHSMError as error:
                responses.append(error)

        child, partition = pool.ceremony_child(PARTITION), pool.process_id(PARTITION, "partition")
        process_id = child if victim == "child" else partition
        assert process_id is not None
        thread = threading.Thread(target=last)
        thread.start()
        time.sleep(delay_seconds)  # the delay is part of the fault: any state is possible after it
        try:
            os.kill(process_id, signal.SIGKILL)
        except ProcessLookupError:
            assert victim == "child", "the child has done its work and is gone"
        thread.join(60)
        assert not thread.is_alive()
    return responses[0] if isinstance(responses[0], Ceremony) else None


def test_activation(make_pool: Callable[..., RunningPool], officers: list[TestOfficer], seed: int) -> None:
    """G1, G4: the pool is either inactive, or active with a file that a quorum opens; never in between."""
    draw = random.Random(seed)
    participants = Participants(make_pool(attended=True), officers)
    killed_at_every_step(participants, "activation", "PROVISIONED")
    for victim in ("child", "partition"):
        responded = killed_in_the_last_step(participants, "activation", victim, draw.uniform(0.0, 0.15))
        (state,) = set(await_stable_states(participants.pool))
        assert state != "PROVISIONED" or responded is None, "an activation that was acknowledged is lost"
        if state != "PROVISIONED":
            break
    else:
        run_ceremony(participants, "activation")
    # A partition killed right after activation, before a peer has the keys, leaves the pool locked.
    ensure_unlocked(participants)
    with participants.pool.client("administrator") as client:
        proof = client.verify_security_domain(PARTITION)
        for officer in officers[1:]:
            done = client.submit_share(
                PARTITION, proof.attempt_id, participants.pool.submission(officer, proof)
            )
        assert done.complete, "the file that is in force opens"
    participants.pool.down()


@pytest.mark.sampled
@pytest.mark.parametrize("name", ["recovery", "restore-blob"])
def test_recovery_in_a_new_pool(
    make_pool: Callable[..., RunningPool], officers: list[TestOfficer], name: str
) -> None:
    """G4: the new pool stays inactive until the last share, and then adopts the domain."""
    lost = make_pool(attended=True)
    azure_file = activate(lost, officers)
    lost.down()
    found = make_pool(attended=True)
    found.file = lost.file
    participants = Participants(found, officers, azure_file)
    killed_at_every_step(participants, name, "PROVISIONED")
    run_ceremony(participants, name)
    found.await_states(["SERVING"] * 3)
    found.down()


@pytest.mark.sampled
@pytest.mark.parametrize("name", ["unlock", "unlock-azure-shares", "restore-blob"])
def test_unlock(participants: Participants, seed: int, name: str) -> None:
    """G1, G4: the pool stays locked until the last share; then nothing is lost."""
    draw = random.Random(seed)
    lock(participants.pool)
    killed_at_every_step(participants, name, "LOCKED")
    for victim in ("child", "partition"):
        lock(participants.pool)
        responded = killed_in_the_last_step(participants, name, victim, draw.uniform(0.0, 0.1))
        states = await_stable_states(participants.pool)
        # If the partition dies right after the unlock, before any peer has healed, the keys are gone again.
        assert victim == "partition" or responded is None or states == ["SERVING"] * 3
    lock(participants.pool)
    run_ceremony(participants, name)
    participants.pool.await_states(["SERVING"] * 3)


@pytest.mark.sampled
@pytest.mark.parametrize("name", ["verify", "rotate-shares", "new-generation"])
def test_killed_ceremonies_do_not_affect_a_serving_pool(participants: Participants, name: str) -> None:
    """G1, G4: keys are served throughout, and the current domain stays current."""
    ensure_unlocked(participants)
    before = current_domain_file(participants)
    killed_at_every_step(participants, name, "SERVING")
    assert current_domain_file(participants) == before
    run_ceremony(participants, "verify")


# -- the last step of a change of officers ------------------------------------------------

CHILD_WORKS = "the child has not answered"
NO_MAJORITY = "the transaction waits for a majority of the store"
PROPOSED = "the new key-encryption key is proposed and not in force"
COMMITTED = "the header is committed and nobody has been told"


@dataclass(frozen=True, slots=True)
class LastStep:
    """The outcome of a last step during which a process was killed."""

    landed: bool
    """Whether the kill came at the intended moment, before the call got a response."""
    answer: Ceremony | MHSMError
    new_officers: list[TestOfficer]
    new_file: bytes


@pytest.mark.sampled("name", "moment", "victim")
@pytest.mark.parametrize(
    ("name", "moment", "victim"),
    [
        ("rotate-shares", CHILD_WORKS, "child"),
        ("rotate-shares", CHILD_WORKS, "partition"),
        ("rotate-shares", NO_MAJORITY, "partition"),
        ("rotate-shares", COMMITTED, "partition"),
        ("new-generation", CHILD_WORKS, "child"),
        ("new-generation", CHILD_WORKS, "partition"),
        ("new-generation", PROPOSED, "partition"),
        ("new-generation", COMMITTED, "partition"),
    ],
)
def test_a_change_of_officers_is_atomic_when_its_last_step_is_killed(
    participants: Participants, name: str, moment: str, victim: str
) -> None:
    """G1, G4: the change is atomic, the pool reports the outcome, and one set of officers opens it.

    The child exits with its last response, before the pool is changed, so it cannot be killed any later.
    """
    ensure_unlocked(participants)
    for _ in range(ATTEMPTS_MAX):
        kept = keep_a_key(participants.pool)
        before, old_officers = current_domain_file(participants), participants.officers
        died = killed_at(participants, name, victim, moment)
        participants.pool.await_states(["SERVING"] * 3)
        for index in range(3):
            with participants.pool.client(partition=index) as user:
                user.verify(kept, "ES256", DIGEST, user.sign(kept, "ES256", DIGEST))
        with participants.pool.client("administrator") as client:
            assert client.get_ceremony(PARTITION) is None
            until(
                lambda: participants.pool.ceremony_child(PARTITION) is None,
                10,
                "the end of the ceremony child",
            )
        now = current_domain_file(participants)
        changed = now != before
        assert now in {before, died.new_file}
        assert opens(participants, old_officers, before) is not changed
        assert opens(participants, died.new_officers, died.new_file) is changed
        assert changed or not isinstance(died.answer, Ceremony), "a change that was acknowledged is lost"
        if changed:
            participants.replace_officers(died.new_officers)
        if died.landed:
            break
    else:
        raise AssertionError(f"no kill of {ATTEMPTS_MAX} came while {moment}")
    if moment != NO_MAJORITY:  # a pending write may or may not commit once the majority is back
        assert changed is (moment == COMMITTED)
    again = participants.script(name).begin
    with participants.pool.client("administrator") as client:
        client.cancel_ceremony(PARTITION, again(client).attempt_id)


def test_a_quorum_of_the_current_officers_unlocks_afterwards(participants: Participants) -> None:
    """G1, G4: both kinds of change can be completed, and then the pool unlocks."""
    ensure_unlocked(participants)
    kept = keep_a_key(participants.pool)
    for name in ("rotate-shares", "new-generation"):
        run_ceremony(participants, name)
        lock(participants.pool)
        run_ceremony(participants, "unlock")
        participants.pool.await_states(["SERVING"] * 3)
        with participants.pool.client() as user:
            user.sign(kept, "ES256", DIGEST)


def killed_at(participants: Participants, name: str, victim: str, moment: str) -> LastStep:
    """Run a change of officers up to its last step, and kill at the given moment of that step.

    The moment is prolonged by pausing the child, a majority of the store, or a partition whose lease every
    acknowledgement waits for. The ceremony's partition is itself paused while the test checks that it has
    reached the moment but not passed it.
    """
    pool, script = participants.pool, participants.script(name)
    responses: list[Ceremony | MHSMError] = []
    with pool.client("administrator") as client, ExitStack() as stopped:
        now = script.begin(client)
        for step in script.steps[:-1]:
            now = step(client, now)
        partition, child = pool.process_id(PARTITION, "partition"), pool.ceremony_child(PARTITION)
        assert partition is not None
        assert child is not None
        header, sequence = header_of(pool), changes(pool.status(2))
        if moment == CHILD_WORKS:
            stop(child)
        elif moment == NO_MAJORITY:
            stopped.enter_context(pool.paused(1, "store_member"))
            stopped.enter_context(pool.paused(2, "store_member"))
        else:
            stopped.enter_context(pool.paused(1, "partition"))

        def reached() -> bool:
            if moment == CHILD_WORKS:
                return is_in_a_step(pool)
            if moment == NO_MAJORITY:
                status = pool.status(PARTITION)
                return status is not None and status.accepted_shares > now.accepted
            if moment == PROPOSED:
                return changes(pool.status(2)) > sequence
            return header_of(pool) != header

        def last() -> None:
            try:
                responses.append(script.steps[-1](client, now))
            except MHSMError as error:
                responses.append(error)

        thread = threading.Thread(target=last)
        thread.start()
        if moment == COMMITTED and name == "new-generation":
            stopped.enter_context(stopped_with_the_new_key(pool, sequence, responses))
        until(lambda: bool(responses) or reached(), 30, moment)
        stop(partition)
        process_id = child if victim == "child" else partition
        landed = not responses and runs(process_id)
        if moment == PROPOSED:
            landed = landed and header_of(pool) == header
        if moment != CHILD_WORKS:
            until(lambda: not runs(child), 10, "the end of a child that has sent its last response")
        killed(victim, partition, child)
        stopped.close()
        thread.join(60)
        assert not thread.is_alive()
    if victim == "partition":  # its response may have been in flight when it was paused
        landed = landed and isinstance(responses[0], MHSMError)
    return LastStep(landed, responses[0], script.new_officers, now.security_domain_file)


def killed(victim: str, partition: int, child: int) -> None:
    """Kill a paused partition or child, and resume the other one."""
    killed, other = (child, partition) if victim == "child" else (partition, child)
    with suppress(ProcessLookupError):
        os.kill(killed, signal.SIGKILL)
    until(lambda: not runs(killed), 10, f"the death of the {victim}")
    with suppress(ProcessLookupError):
        os.kill(other, signal.SIGCONT)
    if victim == "partition":
        # A paused child notices nothing; once resumed, it exits by itself, discarding its shares (G3).
        until(lambda: not runs(child), 10, "the end of the child of a dead partition")


@contextmanager
def stopped_with_the_new_key(pool: RunningPool, sequence: int, responses: Sequence[object]) -> Iterator[None]:
    """Pause partition 2 when it confirms that it holds the new epoch's key, which activates the epoch.

    The response then waits for its lease. It may already have applied and confirmed the activation; the
    caller must check whether the kill came in time.
    """
    partition = pool.process_id(2, "partition")
    assert partition is not None
    until(lambda: bool(responses) or changes(pool.status(2)) > sequence, 30, "the proposal")
    with StoreAccess(pool.connection) as store:
        proposal, deadline = store.head(), time.monotonic() + 30
        while not responses and store.head() == proposal and time.monotonic() < deadline:
            pass  # busy wait: the window is milliseconds
    stop(partition)
    try:
        yield
    finally:
        os.kill(partition, signal.SIGCONT)


def stop(process_id: int) -> None:
    """Stop a process, and wait until it has stopped or is gone."""
    with suppress(ProcessLookupError):
        os.kill(process_id, signal.SIGSTOP)
    until(lambda: process_state(process_id) in {"T", "Z", "X", ""}, 10, "a stopped process")


def runs(process_id: int) -> bool:
    """Whether a process has not ended."""
    return process_state(process_id) not in {"Z", "X", ""}


def process_state(process_id: int) -> str:
    """Return the letter of a process's state (proc(5)), "" when it is gone."""
    try:
        return Path(f"/proc/{process_id}/stat").read_text().rsplit(")", 1)[1].split()[0]
    except (FileNotFoundError, ProcessLookupError):
        return ""


def is_in_a_step(pool: RunningPool) -> bool:
    """Whether the partition is in a ceremony step, during which GetCeremony blocks."""
    with pool.client("administrator", timeout_seconds=1.0) as client:
        try:
            client.get_ceremony(PARTITION)
        except MHSMError:
            return True
    return False


def header_of(pool: RunningPool) -> bytes:
    """Return the header in the store."""
    with StoreAccess(pool.connection) as store:
        return store.dump()["header"]


def keep_a_key(pool: RunningPool) -> str:
    """Create a key; return its name."""
    with pool.client() as user:
        return str(user.create_key(f"kept-{os.urandom(4).hex()}", **EC).name)


def opens(participants: Participants, officers: list[TestOfficer], file: bytes) -> bool:
    """Whether a quorum of these officers, with the shares in this file, opens the current domain."""
    with participants.pool.client("administrator") as client:
        proof = client.verify_security_domain(PARTITION)
        ceremony = Ceremony()
        ceremony.CopyFrom(proof)
        ceremony.security_domain_file = file
        try:
            for officer in officers[:2]:
                after = client.submit_share(
                    PARTITION, proof.attempt_id, participants.pool.submission(officer, ceremony)
                )
        except ShareRefused:
            client.cancel_ceremony(PARTITION, proof.attempt_id)
            return False
        return bool(after.complete)


@pytest.fixture(scope="module")
def participants(make_pool: Callable[..., RunningPool], officers: list[TestOfficer]) -> Participants:
    """An active pool with its domain in both formats."""
    pool = make_pool(attended=True)
    return Participants(pool, officers, activate(pool, officers))
