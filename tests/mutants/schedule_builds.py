"""Broken builds that simulated schedules catch: each needs a rare order of events to do harm."""

from __future__ import annotations

from tests.mutants.broken_build import BrokenBuild

_SCHEDULES = ("tests/simulation/test_schedules.py::test_no_schedule_breaks_a_guarantee",)

BROKEN_BUILDS: tuple[BrokenBuild, ...] = (
    BrokenBuild(
        "a change is acknowledged before every holder of a lease has applied it",
        "G2",
        "hsm_pool/partition/core/cluster/freshness.py",
        "            if not shown and self._holds_on(hold) and now < hold.until:\n",
        "            if False:\n",
        _SCHEDULES,
    ),
    BrokenBuild(
        "the lease is not looked at again before an answer leaves",
        "G2",
        "hsm_pool/partition/store/replica.py",
        "        if not self.lease_remaining():\n            return False\n",
        "",
        _SCHEDULES,
    ),
    BrokenBuild(
        "a lease is counted from when the answer to its renewal came",
        "G2",
        "hsm_pool/partition/store/leases.py",
        "        self._fresh_until = max(self._fresh_until, sent_at + limits.LEASE_SECONDS)\n",
        "        self._fresh_until = max(self._fresh_until, boot_time() + limits.LEASE_SECONDS)\n",
        _SCHEDULES,
    ),
    BrokenBuild(
        "a change without an answer is sent again at once",
        "G1",
        "hsm_pool/partition/store/committer.py",
        "            ambiguous = True\n",
        "            return False\n",
        _SCHEDULES,
    ),
    BrokenBuild(
        "what is applied here and not everywhere is shown",
        "G2",
        "hsm_pool/partition/store/replica.py",
        "awaited <= self.tracker.stable_sequence and ",
        "",
        _SCHEDULES,
    ),
)
