"""Mutants of the client: what it does while a partition lets a call wait."""

from __future__ import annotations

from tests.mutants.mutant import Mutant

MUTANTS: tuple[Mutant, ...] = (
    Mutant(
        "a refusal counts as definite while another partition may still make the change",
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
        "a slow pool gets every call twice",
        "G8",
        "hsm_pool/client/hedging.py",
        "        self._credit -= 1.0\n",
        "",
        ("tests/unit/client/test_late_answers.py::test_a_healthy_pool_gets_few_hedged_calls",),
    ),
)
