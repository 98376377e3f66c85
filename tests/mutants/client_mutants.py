"""Mutants of the client's handling of slow partitions, and of the streams that it opens."""

from __future__ import annotations

from tests.mutants.mutant import Mutant

MUTANTS: tuple[Mutant, ...] = (
    Mutant(
        "a rejection is treated as definite while another attempt is in flight",
        "G8",
        "hsm_pool/client/hedged_call.py",
        "        if self._final_error and not self._in_flight:\n",
        "        if self._final_error:\n",
        (
            "tests/unit/client/test_late_answers.py::test_a_rejection_is_indefinite_while_another_attempt_is_in_flight",
        ),
        fails_with="^KeyExists",
    ),
    Mutant(
        "hedged calls are not limited by their budget",
        "G8",
        "hsm_pool/client/hedging.py",
        "        self._credit -= 1.0\n",
        "",
        ("tests/unit/client/test_late_answers.py::test_a_healthy_pool_gets_few_hedged_calls",),
    ),
    Mutant(
        "streamed calls get their results without audit records",
        "G7",
        "hsm_pool/partition/api/grpc/call_streams.py",
        "        self._pipeline.flush(audit_batch)\n",
        "",
        ("tests/integration/test_call_streams.py::test_calls_have_their_own_outcome_record_and_metric",),
    ),
)
