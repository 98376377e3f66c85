"""Mutants of the readers of people's files: each takes a file for something else, without a word."""

from __future__ import annotations

from tests.mutants.mutant import Mutant

_SAVED = "tests/unit/security_domain/test_saved_files.py"
_MATERIAL = "tests/unit/client/test_key_material.py"

MUTANTS = (
    Mutant(
        "the first certificate of a file is the officer",
        "G4",
        "security_domain/certificates.py",
        "    return _select_one(load_all(content), lambda entry, other: other.issuer == entry.subject)\n",
        "    return load_all(content)[0]\n",
        (f"{_SAVED}::test_an_officers_certificate_is_his_own",),
    ),
    Mutant(
        "of two strangers in a file one becomes the officer",
        "G4",
        "security_domain/certificates.py",
        "    if len(candidates) == 1:\n",
        "    if candidates:\n",
        (f"{_SAVED}::test_of_strangers_none_is_taken",),
    ),
    Mutant(
        "hex text of 32 letters is a key of 256 bits",
        "G8",
        "hsm_pool/client/key_material.py",
        "        if RAW in readings and len(readings) > 1:\n",
        "        if False:\n",
        (f"{_MATERIAL}::test_text_that_could_be_a_key_by_itself_is_not_guessed",),
    ),
    Mutant(
        "key_ops of a JWK are read as none",
        "G8",
        "hsm_pool/common/jwk.py",
        "    return list(dict.fromkeys(known))\n",
        "    return []\n",
        (f"{_MATERIAL}::test_a_jwk_says_what_its_key_is_for",),
    ),
    Mutant(
        "of a member that stands twice in a document the last one counts",
        "G8",
        "security_domain/saved_json.py",
        "    if len(fields) != len(pairs):\n",
        "    if False:\n",
        (f"{_SAVED}::test_what_is_no_document_is_told_by_its_cause",),
    ),
)
