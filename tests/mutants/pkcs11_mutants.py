"""Mutants of PKCS #11 tokens."""

from __future__ import annotations

from tests.mutants.mutant import Mutant

_PROGRAMS = "tests/integration/keys/test_pkcs11.py"

MUTANTS = (
    Mutant(
        "an object handle of one token is valid on another token",
        "G2",
        "hsm_pool/pkcs11/application.py",
        "        if item is None or slot != session.token.slot:\n",
        "        if item is None:\n",
        (f"{_PROGRAMS}::test_keys_of_vaults_and_of_the_managed_hsm_stay_apart",),
    ),
    Mutant(
        "any PIN is accepted",
        "G2",
        "hsm_pool/pkcs11/pins.py",
        "        if known and known.equals(pin):\n",
        "        if known:\n",
        (f"{_PROGRAMS}::test_nothing_is_accessible_without_the_right_pin",),
    ),
    Mutant(
        "a new server deletes the session keys of running servers",
        "G2",
        "hsm_pool/pkcs11/session_keys.py",
        "                    fcntl.flock(left, fcntl.LOCK_EX | fcntl.LOCK_NB)\n",
        "",
        ("tests/unit/pkcs11/test_session_keys.py::test_only_keys_of_a_killed_server_are_deleted",),
    ),
)
