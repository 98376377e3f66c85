"""Mutants of the parsers for user-supplied files: each silently misinterprets a file."""

from __future__ import annotations

from tests.mutants.mutant import Mutant

_SAVED = "tests/unit/security_domain/test_saved_files.py"
_MATERIAL = "tests/unit/client/test_key_material.py"

MUTANTS = (
    Mutant(
        "the first certificate in a chain is used as the officer's instead of the leaf",
        "G4",
        "security_domain/certificates.py",
        "    return _select_one(load_all(content), lambda entry, other: other.issuer == entry.subject)\n",
        "    return load_all(content)[0]\n",
        (f"{_SAVED}::test_the_officers_leaf_certificate_is_selected_from_a_chain",),
    ),
    Mutant(
        "a file with two unrelated certificates is accepted for an officer",
        "G4",
        "security_domain/certificates.py",
        "    if len(candidates) == 1:\n",
        "    if candidates:\n",
        (f"{_SAVED}::test_a_file_with_unrelated_certificates_is_rejected",),
    ),
    Mutant(
        "32 hex digits are read as a raw 256-bit key",
        "G8",
        "hsm_pool/client/key_material.py",
        "        if RAW in readings and len(readings) > 1:\n",
        "        if False:\n",
        (f"{_MATERIAL}::test_an_ambiguous_encoding_is_not_guessed",),
    ),
    Mutant(
        "the key_ops of a JWK are ignored",
        "G8",
        "hsm_pool/common/jwk.py",
        "    return list(dict.fromkeys(known))\n",
        "    return []\n",
        (f"{_MATERIAL}::test_jwk_key_ops_map_to_key_operations",),
    ),
    Mutant(
        "duplicate JSON fields are accepted",
        "G8",
        "security_domain/saved_json.py",
        "    if len(fields) != len(pairs):\n",
        "    if False:\n",
        (f"{_SAVED}::test_an_unreadable_document_is_rejected_with_its_cause",),
    ),
)
