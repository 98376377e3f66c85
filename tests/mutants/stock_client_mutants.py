"""Mutants of what standard gRPC clients rely on: bursts and health watching."""

from __future__ import annotations

from tests.mutants.mutant import Mutant

_BURSTS = "tests/integration/grpc/test_grpc_bursts.py"

MUTANTS: tuple[Mutant, ...] = (
    Mutant(
        "finished streams count against the limit of a connection",
        "G8",
        "hsm_pool/partition/api/grpc/server.py",
        '("grpc.http.overload_protection", 0)',
        '("grpc.http.overload_protection", 1)',
        (f"{_BURSTS}::test_a_thousand_calls_on_each_channel_succeed_or_are_overloaded[1]",),
    ),
)
