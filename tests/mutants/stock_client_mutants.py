"""Mutants of what standard gRPC clients rely on: bursts and health watching."""

from __future__ import annotations

from tests.mutants.mutant import Mutant

_BURSTS = "tests/integration/test_grpc_bursts.py"

MUTANTS: tuple[Mutant, ...] = (
    Mutant(
        "finished streams count against the limit of a connection",
        "G8",
        "hsm_pool/partition/api/grpc/server.py",
        '("grpc.http.overload_protection", 0)',
        '("grpc.http.overload_protection", 1)',
        (f"{_BURSTS}::test_a_thousand_calls_on_each_channel_succeed_or_are_overloaded[1]",),
    ),
    Mutant(
        "one principal's health watchers occupy all senders",
        "G8",
        "hsm_pool/partition/api/grpc/health_watchers.py",
        "_SENDERS_OF_PRINCIPAL = 2\n",
        "_SENDERS_OF_PRINCIPAL = 100\n",
        (
            "tests/unit/partition/api/grpc/test_health_watchers.py::test_a_principal_that_does_not_read_delays_no_other",
        ),
        fails_with="Empty",
    ),
)
