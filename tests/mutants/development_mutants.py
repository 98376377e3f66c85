"""Mutants of the limits on the development profile."""

from __future__ import annotations

from tests.mutants.mutant import Mutant

_AUTHORITY = "tests/unit/identity/test_development_authority.py"

MUTANTS = (
    Mutant(
        "the development attestation authority overrides a configured authority",
        "G3",
        "hsm_pool/partition/tokens/attestation.py",
        'if name.removesuffix("/") in self._configured or not',
        "if not",
        (f"{_AUTHORITY}::test_g3_the_development_authority_matches_no_other_name",),
    ),
)
