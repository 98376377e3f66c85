"""A bounded queue that limits how many calls of one kind run at once, and is fair to all principals.

The numbers of running and waiting calls are both limited. Waiting calls start in start-time fair queueing
order (Goyal, Vin, Cheng, SIGCOMM 1996). Each principal has a virtual time, which grows by the measured
duration of its calls. The principal with the lowest virtual time goes next. A large batch request therefore
counts for the time that it really takes, not as one call.

When the queue is full, it rejects the newest call of the principal that has the most queued calls. A
principal that sends too many calls therefore displaces only its own.

A single principal may run fewer calls at once than the queue's total limit. This leaves room for other
principals, even if that principal's calls are very slow.

Times are seconds on a monotonic clock. The queue is not thread-safe.
"""

from __future__ import annotations

from collections import Counter
from dataclasses import dataclass
from enum import Enum, auto

_INITIAL_SERVICE_SECONDS = 0.01
"""The assumed call duration until one has been measured."""
_SMOOTHING = 0.1
"""Weight of the newest measurement in the moving average."""
_PRINCIPALS_MAX = 1_024
"""Maximum number of idle principals whose usage is remembered."""


class TicketState(Enum):
    WAITING = auto()
    RUNNING = auto()
    REFUSED = auto()
    ENDED = auto()


@dataclass(slots=True, eq=False)
class Ticket:
    """Tracks one call from its arrival in the queue until it ends."""

    principal: str
    state: TicketState = TicketState.WAITING
    in_stream: bool = False
    """Whether the call is a message of an open stream. Such calls are few, and skip the queue limit."""
    paused: bool = False
    """Whether the call is blocked and has given its running slot to another call."""
    began: float = 0.0
    seconds: float = 0.0
    """The run time accumulated before the most recent pause."""
    charged: float = 0.0
    """The estimated seconds charged to the principal when the call started."""


@dataclass(frozen=True, slots=True)
class Bounds:
    """The limits of a FairQueue. A paused call has started but is blocked, and does not count as running."""

    running: int
    running_of_principal: int
    """The most calls that one principal may run. It is below ``running``, to leave slots for others."""
    waiting: int
    paused: int = 0
    """Maximum number of blocked calls that may give up their running slot at the same time."""


class FairQueue:
    """Decides whether each API call runs immediately, waits in the queue or is rejected."""

    def __init__(self, bounds: Bounds) -> None:
        self.bounds = bounds
        self.service_seconds = _INITIAL_SERVICE_SECONDS
        """Moving average of how long a call runs."""
        self.refused = 0
        """The number of calls that were ever rejected."""
        self.running = 0
        """The calls that hold a slot. It equals the sum of ``_running_of``."""
        self.paused = 0
        """The started calls that have released their slot while they wait."""
        self._running_of: dict[str, int] = {}
        """The number of slots of each principal that holds any."""
        self._queue: list[Ticket] = []
        """The waiting calls, in the order of their arrival."""
        self._virtual_time = 0.0
        """The highest usage at which a call has started. A new or idle principal is raised to it."""
        self._used: dict[str, float] = {}
        """The seconds of running time charged to each principal. The lowest goes first."""

    @property
    def waiting(self) -> int:
        return len(self._queue)

    def retry_seconds(self) -> float:
        """Estimate the seconds until all running and queued calls have finished."""
        return (self.running + self.waiting) * self.service_seconds / self.bounds.running

    def refuses(self, principal: str) -> bool:
        """Return whether a new call from this principal would be rejected immediately."""
        if len(self._queue) < self.bounds.waiting or self._may_run(principal):
            return False
        waiting = [entry for entry in self._queue if not entry.in_stream]
        if len(waiting) < self.bounds.waiting:
            return False
        newest = Ticket(principal)
        return self._newest_of_greediest([*waiting, newest]) is newest

    def has_room(self, principal: str) -> bool:
        """Return whether a new call from this principal would start immediately."""
        return not self._queue and self._may_run(principal)

    def charge(self, principal: str, seconds: float) -> None:
        """Add the running time of a call that bypassed the queue to its principal's total."""
        self._evict_idle()
        self._virtual_time = max(self._used.get(principal, 0.0), self._virtual_time)
        self._used[principal] = self._virtual_time + seconds
        self.service_seconds += _SMOOTHING * (seconds - self.service_seconds)

    def arrive(self, principal: str, now: float, *, in_stream: bool = False) -> tuple[Ticket, list[Ticket]]:
        """Start, queue or reject a call. Return its ticket, and the other tickets whose state changed."""
        self._evict_idle()
        ticket = Ticket(principal, in_stream=in_stream)
        self._used[principal] = max(self._used.get(principal, 0.0), self._virtual_time)
        if self.has_room(principal):
            self._begin(ticket, now)
            return ticket, []
        self._queue.append(ticket)
        changed = self._start(now)
        waiting = [entry for entry in self._queue if not entry.in_stream]
        if len(waiting) > self.bounds.waiting:
            displaced = self._newest_of_greediest(waiting)
            self._queue.remove(displaced)
            self._refuse(displaced)
            changed.append(displaced)
        return ticket, [entry for entry in changed if entry is not ticket]

    def leave(self, ticket: Ticket, now: float) -> list[Ticket]:
        """Remove a call that finished or gave up, and return the tickets of calls that start as a result."""
        if ticket.state is TicketState.WAITING:
            self._queue.remove(ticket)
            self._refuse(ticket)
            return []
        if ticket.state is not TicketState.RUNNING:
            return []
        ticket.state = TicketState.ENDED
        if ticket.paused:
            self.paused -= 1
        else:
            self._stop(ticket, now)
        self.service_seconds += _SMOOTHING * (ticket.seconds - self.service_seconds)
        return self._start(now)

    def pause(self, ticket: Ticket, now: float) -> list[Ticket]:
        """Free the running slot of a blocked call, and return the tickets of calls that start as a result."""
        if ticket.state is not TicketState.RUNNING or ticket.paused or self.paused >= self.bounds.paused:
            return []
        ticket.paused = True
        self.paused += 1
        self._stop(ticket, now)
        return self._start(now)

    def resume(self, ticket: Ticket, now: float) -> None:
        """Count a paused call as running again, without making it wait in the queue.

        As a result, the number of running calls may exceed its limit until another call ends.
        """
        if not ticket.paused:
            return
        ticket.paused = False
        self.paused -= 1
        self._run(ticket, now, charged=0.0)

    def _run(self, ticket: Ticket, now: float, charged: float) -> None:
        ticket.state = TicketState.RUNNING
        ticket.began = now
        ticket.charged = charged
        self._used[ticket.principal] = self._used.get(ticket.principal, self._virtual_time) + charged
        self.running += 1
        self._running_of[ticket.principal] = self._running_of.get(ticket.principal, 0) + 1

    def _stop(self, ticket: Ticket, now: float) -> None:
        """Stop counting a call as running, and replace its estimated charge with its measured duration."""
        seconds = max(0.0, now - ticket.began)
        ticket.seconds += seconds
        self._used[ticket.principal] += seconds - ticket.charged
        self.running -= 1
        self._running_of[ticket.principal] -= 1
        if not self._running_of[ticket.principal]:
            del self._running_of[ticket.principal]

    def _start(self, now: float) -> list[Ticket]:
        started: list[Ticket] = []
        while self._queue and self.running < self.bounds.running:
            allowed = [entry for entry in self._queue if self._may_run(entry.principal)]
            if not allowed:
                break
            # min returns the first of equal items, so one principal's calls keep their order.
            ticket = min(allowed, key=lambda entry: self._used[entry.principal])
            self._queue.remove(ticket)
            self._begin(ticket, now)
            started.append(ticket)
        return started

    def _begin(self, ticket: Ticket, now: float) -> None:
        self._virtual_time = max(self._virtual_time, self._used[ticket.principal])
        self._run(ticket, now, charged=self.service_seconds)

    def _may_run(self, principal: str) -> bool:
        return (
            self.running < self.bounds.running
            and self._running_of.get(principal, 0) < self.bounds.running_of_principal
        )

    def _newest_of_greediest(self, waiting: list[Ticket]) -> Ticket:
        counts = Counter(entry.principal for entry in waiting)
        most = max(counts.values())
        return next(entry for entry in reversed(waiting) if counts[entry.principal] == most)

    def _refuse(self, ticket: Ticket) -> None:
        ticket.state = TicketState.REFUSED
        self.refused += 1

    def _evict_idle(self) -> None:
        """Discard the recorded running times of idle principals, to limit memory use when there are many."""
        if len(self._used) <= _PRINCIPALS_MAX:
            return
        active = {entry.principal for entry in self._queue} | self._running_of.keys()
        idle = sorted((used, name) for name, used in self._used.items() if name not in active)
        for used, name in idle:
            if used > self._virtual_time and len(self._used) <= _PRINCIPALS_MAX:
                break
            del self._used[name]
