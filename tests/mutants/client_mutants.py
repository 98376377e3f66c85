"""Mutants of the client's handling of slow partitions, and of the streams that it opens."""

from __future__ import annotations

from tests.mutants.mutant import Mutant

MUTANTS: tuple[Mutant, ...] = (
    Mutant(
        "streamed calls get their results without audit records",
        "G7",
        "hsm_pool/partition/api/grpc/call_streams.py",
        "        self._pipeline.flush(audit_batch)\n",
        "",
        ("tests/integration/grpc/test_call_streams.py::test_calls_have_their_own_outcome_record_and_metric",),
    ),
)
