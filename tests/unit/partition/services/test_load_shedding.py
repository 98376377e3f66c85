"""Load shedding is bounded and fair by measured work (G8: overload gets an error response)."""

from __future__ import annotations

import random
import threading
import time
from contextlib import ExitStack, suppress

import pytest

from hsm_pool import limits
from hsm_pool.errors import Overloaded
from hsm_pool.partition.core.cluster import fair_queue
from hsm_pool.partition.core.cluster.fair_queue import Bounds, FairQueue, Ticket, TicketState
from hsm_pool.partition.deadline import Deadline
from hsm_pool.partition.services.pipeline.load_shedding import BOUNDS, THREADS, CallQueues
from hsm_pool.partition.services.pipeline.operations import OPERATIONS, Load
from tests.support.operation_tables import DATA_ACTIONS, NO_ROLE_REQUIRED
from tests.support.running_pool import until

BOUNDS_HERE = Bounds(running=4, running_of_principal=3, waiting=6)


@pytest.fixture(autouse=True)
def _long_queue_timeout(monkeypatch: pytest.MonkeyPatch) -> None:
    """Keep waiting calls in the queue until the test releases them."""
    monkeypatch.setattr(limits, "QUEUE_SECONDS_MAX", 60.0)


class Machine:
    """A queue with a simulated clock; each call has a known duration."""

    def __init__(self, bounds: Bounds = BOUNDS_HERE) -> None:
        self.queue = FairQueue(bounds)
        self.now = 0.0
        self.ends: dict[Ticket, float] = {}
        self.length: dict[Ticket, float] = {}
        self.served: dict[str, float] = {}

    def arrive(self, principal: str, seconds: float) -> Ticket:
        foreseen = self.queue.refuses(principal)
        ticket, changed = self.queue.arrive(principal, self.now)
        assert (ticket.state is TicketState.REFUSED) is foreseen, "known before its request is read"
        self.length[ticket] = seconds
        self.note([ticket, *changed])
        return ticket

    def note(self, tickets: list[Ticket]) -> None:
        for ticket in tickets:
            if ticket.state is TicketState.RUNNING and ticket not in self.ends:
                self.ends[ticket] = self.now + self.length[ticket]

    def step(self) -> None:
        """Advance the clock to the end of the next call."""
        ticket = min(self.ends, key=lambda entry: self.ends[entry])
        self.now = self.ends.pop(ticket)
        self.served[ticket.principal] = self.served.get(ticket.principal, 0.0) + self.length[ticket]
        self.note(self.queue.leave(ticket, self.now))


def test_light_user_runs_immediately_despite_a_heavy_user() -> None:
    machine = Machine()
    greedy = [machine.arrive("greedy", 100.0) for _ in range(50)]
    assert [ticket.state for ticket in greedy].count(TicketState.RUNNING) == 3
    assert machine.arrive("modest", 1.0).state is TicketState.RUNNING


def test_full_queue_rejects_only_the_heaviest_users_newest_calls() -> None:
    machine = Machine()
    greedy = [machine.arrive("greedy", 1.0) for _ in range(20)]
    machine.arrive("third", 1.0)  # takes the slot that greedy may not have
    modest = [machine.arrive("modest", 1.0) for _ in range(3)]
    assert all(ticket.state is TicketState.WAITING for ticket in modest)
    assert machine.queue.waiting == BOUNDS_HERE.waiting
    waiting = [ticket for ticket in greedy if ticket.state is TicketState.WAITING]
    assert waiting == greedy[3:6], "the caller's newest calls are rejected, not the oldest"
    assert machine.queue.refused == 11 + 3


def test_principal_with_the_lowest_usage_goes_first() -> None:
    """Of two principals, the one whose calls take ten times as long gets about a tenth as many calls."""
    machine = Machine(Bounds(1, 1, 6))
    counts = {"batches": 0, "single": 0}
    for name, seconds in (("batches", 1.0), ("single", 0.1)):
        machine.arrive(name, seconds)
        machine.arrive(name, seconds)
    for _ in range(400):
        before = dict(machine.served)
        machine.step()
        name = next(key for key, value in machine.served.items() if value != before.get(key))
        counts[name] += 1
        machine.arrive(name, 1.0 if name == "batches" else 0.1)
    ratio = machine.served["batches"] / machine.served["single"]
    assert 0.7 < ratio < 1.4, machine.served
    assert counts["single"] > 5 * counts["batches"]


def test_bounds_hold_and_no_call_is_lost_in_a_random_history(seed: int) -> None:
    """In a random history the bounds always hold, and every call either runs or is rejected."""
    chance = random.Random(seed)
    machine = Machine()
    tickets: list[Ticket] = []
    for _ in range(5_000):
        if chance.random() < 0.6:
            tickets.append(machine.arrive(chance.choice("aaaaaabcd"), chance.random()))
        elif chance.random() < 0.1 and tickets:
            chosen = chance.choice(tickets)
            if chosen.state is TicketState.WAITING:
                machine.note(machine.queue.leave(chosen, machine.now))
        elif machine.ends:
            machine.step()
        running = [ticket for ticket in machine.ends if ticket.state is TicketState.RUNNING]
        assert len(running) == machine.queue.running <= BOUNDS_HERE.running
        assert machine.queue.waiting <= BOUNDS_HERE.waiting
        for name in "abcd":
            assert sum(ticket.principal == name for ticket in running) <= BOUNDS_HERE.running_of_principal
    while machine.ends:
        machine.step()
    assert {ticket.state for ticket in tickets} == {TicketState.ENDED, TicketState.REFUSED}
    assert machine.queue.waiting == machine.queue.running == 0


def test_usage_history_of_principals_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(fair_queue, "_PRINCIPALS_MAX", 100)
    machine = Machine()
    for number in range(400):
        machine.arrive(f"principal-{number}", 0.001)
        if machine.ends:
            machine.step()
    assert len(machine.queue._used) <= 200


def test_the_delay_follows_the_measured_service_time() -> None:
    machine = Machine()
    for _ in range(100):
        machine.arrive("one", 2.0)
        machine.step()
    assert 1.9 < machine.queue.service_seconds < 2.1
    for _ in range(20):
        machine.arrive("one", 2.0)
    running, waiting = 3, BOUNDS_HERE.waiting
    assert machine.queue.retry_seconds() == pytest.approx((running + waiting) * 2.0 / 4, rel=0.1)


def test_paused_call_lets_another_one_run() -> None:
    """Paused calls are bounded, resume immediately and are charged only for their running time."""
    queue = FairQueue(Bounds(1, 1, 6, paused=1))
    first, _ = queue.arrive("a", 0.0)
    second, _ = queue.arrive("a", 0.0)
    third, _ = queue.arrive("b", 0.0)
    assert queue.pause(first, 1.0) == [third], "the one who used least"
    assert queue.pause(third, 2.0) == [], "no more than the bound"
    assert (queue.running, queue.paused) == (1, 1)
    queue.resume(first, 100.0)
    assert (queue.running, queue.paused) == (2, 0), "at once"
    assert queue.leave(third, 100.0) == [], "one too many ran"
    assert queue.leave(first, 101.0) == [second]
    assert queue.pause(second, 101.0) == []
    assert queue.leave(second, 102.0) == []
    assert (queue.running, queue.paused, queue.waiting) == (0, 0, 0)
    assert first.seconds == 2.0
    queue.resume(first, 103.0)
    assert queue.running == 0, "what has ended stays so"


def test_call_waiting_for_the_store_releases_its_slot() -> None:
    queues = CallQueues()
    bounds = BOUNDS[Load.OPERATION]
    proceed, pausing = threading.Event(), threading.Semaphore(0)

    def call() -> None:
        with queues.slot("slow", Load.OPERATION, Deadline.after(60)) as deadline, deadline.idle():
            pausing.release()
            proceed.wait(60)

    callers = [threading.Thread(target=call) for _ in range(bounds.paused)]
    for caller in callers:
        caller.start()
    for _ in callers:
        assert pausing.acquire(timeout=60), "each found a place that was given away"
    with queues.slot("slow", Load.OPERATION, Deadline.after(60)):
        assert queues.counts(Load.OPERATION)[0] == 1
    proceed.set()
    for caller in callers:
        caller.join(60)
    assert queues.counts(Load.OPERATION)[:2] == (0, 0)


# -- CallQueues, with real threads -------------------------------------------------------


def test_calls_queue_and_rejections_carry_a_retry_delay() -> None:
    queues = CallQueues()
    bounds = BOUNDS[Load.OPERATION]
    proceed, running = threading.Event(), threading.Semaphore(0)
    outcomes: list[str] = []

    def call() -> None:
        try:
            with queues.slot("greedy", Load.OPERATION, Deadline.after(60)):
                running.release()
                proceed.wait(60)
                outcomes.append("done")
        except Overloaded as refused:
            assert limits.RETRY_SECONDS_MIN <= refused.retry_seconds <= limits.RETRY_SECONDS_MAX
            assert refused.definite
            outcomes.append("refused")

    callers = [threading.Thread(target=call) for _ in range(100)]
    for caller in callers:
        caller.start()
    for _ in range(bounds.running_of_principal):
        assert running.acquire(timeout=60)
    until(lambda: sum(queues.counts(Load.OPERATION)) == len(callers), 60, "all calls are there")
    with queues.slot("modest", Load.OPERATION, Deadline.after(60)):
        assert queues.counts(Load.OPERATION)[0] == bounds.running_of_principal + 1
    with queues.slot("greedy", Load.CONTROL, Deadline.after(60)):
        pass  # health, status and ceremonies have a separate queue
    proceed.set()
    for caller in callers:
        caller.join(60)
    assert len(outcomes) == 100
    assert outcomes.count("refused") >= 100 - bounds.running_of_principal - bounds.waiting
    assert queues.counts(Load.OPERATION)[:2] == (0, 0)


def test_call_past_its_deadline_is_not_started() -> None:
    queues = CallQueues()
    with pytest.raises(Overloaded), queues.slot("a", Load.OPERATION, Deadline.after(-1)):
        pytest.fail("it was begun")
    assert queues.counts(Load.OPERATION)[:2] == (0, 0)


def test_streams_are_bounded_in_total_and_per_principal() -> None:
    queues = CallQueues()
    held = [queues.stream("greedy") for _ in range(limits.STREAMS_MAX * 3 // 4)]
    for stream in held:
        stream.__enter__()
    with pytest.raises(Overloaded), queues.stream("greedy"):
        pytest.fail("too many")
    free = [queues.stream("silent", Load.CONTROL) for _ in range(limits.CONTROL_STREAMS_MAX * 3 // 4)]
    for stream in free:
        stream.__enter__()
    with pytest.raises(Overloaded), queues.stream("silent", Load.CONTROL):
        pytest.fail("too many")
    with queues.stream("modest"), queues.stream("modest", Load.CONTROL):
        assert queues.open_streams() == len(held) + len(free) + 2
    for stream in free:
        stream.__exit__(None, None, None)
    for stream in held:
        stream.__exit__(None, None, None)
    assert queues.open_streams() == 0


def test_full_queue_rejects_a_call_before_its_request_is_read() -> None:
    queues = CallQueues()
    bounds = BOUNDS[Load.OPERATION]
    with ExitStack() as held:
        for _ in range(bounds.running_of_principal):
            held.enter_context(queues.slot("greedy", Load.OPERATION, Deadline.after(60)))
        waiters = [threading.Thread(target=_wait_in, args=(queues,)) for _ in range(bounds.waiting)]
        for waiter in waiters:
            waiter.start()
        deadline = time.monotonic() + 60
        while queues.counts(Load.OPERATION)[1] < bounds.waiting and time.monotonic() < deadline:
            waiters[0].join(0.001)
        with pytest.raises(Overloaded):
            queues.check("greedy", Load.OPERATION)
        assert queues.counts(Load.OPERATION)[2] == 1, "counted"
        queues.check("modest", Load.OPERATION)
        queues.check("greedy", Load.CONTROL)
    for waiter in waiters:
        waiter.join(60)


def _wait_in(queues: CallQueues) -> None:
    with suppress(Overloaded), queues.slot("greedy", Load.OPERATION, Deadline.after(60)):
        pass


MUTATIONS = {
    *(
        "CreateKey",
        "ImportKey",
        "UpdateKey",
        "DeleteKey",
        "RecoverDeletedKey",
        "PurgeDeletedKey",
        "RestoreKey",
    ),
    *("CreateRoleDefinition", "DeleteRoleDefinition", "CreateRoleAssignment", "DeleteRoleAssignment"),
    *("StartBackup", "FinishBackup", "StartRestore", "StageRestorePart", "CommitRestore", "CancelRestore"),
    *("CreateVault", "UpdateVault", "DeleteVault", "RecoverDeletedVault", "PurgeDeletedVault"),
    *("SetSecret", "UpdateSecret", "DeleteSecret", "RecoverDeletedSecret", "PurgeDeletedSecret"),
    *("CreateCertificate", "ImportCertificate", "MergeCertificate", "UpdateCertificate", "DeleteCertificate"),
    *(
        "RecoverDeletedCertificate",
        "PurgeDeletedCertificate",
        "RestoreCertificate",
        "UpdateCertificatePolicy",
    ),
    *("UpdateCertificateOperation", "DeleteCertificateOperation", "SetContacts", "DeleteContacts"),
    *("UpdateCertificatePolicy", "SetIssuer", "UpdateIssuer", "DeleteIssuer"),
    *("BatchWrite", "RestoreSecret", "RestoreKeyFromPart", "RotateKey", "UpdateKeyRotationPolicy"),
}


def test_every_method_has_the_right_load_class() -> None:
    """Calls that wait for the store, calls that compute and operator calls use separate slots."""
    for method in DATA_ACTIONS:
        wanted = Load.MUTATION if method.rpartition("/")[2] in MUTATIONS else Load.OPERATION
        if "SecurityDomainService" in method or OPERATIONS[method].testing:
            wanted = Load.CONTROL
        assert OPERATIONS[method].load is wanted, method
    for method in NO_ROLE_REQUIRED:
        assert OPERATIONS[method].load is Load.CONTROL


def test_listener_has_a_thread_for_every_running_or_waiting_call() -> None:
    most = sum(b.running + b.waiting + b.paused for kind, b in BOUNDS.items() if kind is not Load.RSA_KEY)
    assert most + limits.STREAMS_MAX + limits.REQUESTS_READ_MAX < THREADS
    rsa = BOUNDS[Load.RSA_KEY]
    assert rsa.running + rsa.waiting < BOUNDS[Load.MUTATION].running_of_principal, "RSA keys leave room"
