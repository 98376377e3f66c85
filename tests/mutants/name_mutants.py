"""Mutants of case-insensitive key names."""

from __future__ import annotations

from tests.mutants.mutant import Mutant

_NAMES = "tests/unit/partition/core/test_core_names.py"

MUTANTS = (
    Mutant(
        "key name lookup is case-sensitive",
        "G2",
        "hsm_pool/partition/core/objects/ids.py",
        "self.name.lower())",
        "self.name)",
        (f"{_NAMES}::test_a_key_is_found_in_every_case_and_keeps_its_name",),
        fails_with="^KeyNotFound",
    ),
    Mutant(
        "key material sealed for a case variant of the name is committed",
        "G1",
        "hsm_pool/partition/core/objects/lifecycle.py",
        "    if command.object_id != key.object_id:\n",
        "    if False:\n",
        (f"{_NAMES}::test_material_that_is_sealed_for_another_spelling_changes_nothing",),
    ),
    Mutant(
        "an ambiguous name resolves to the first of two legacy keys that differ only in case",
        "G1",
        "hsm_pool/partition/core/objects/key_names.py",
        "    if len(others) > 1:\n",
        "    if False:\n",
        (f"{_NAMES}::test_legacy_keys_that_differ_only_in_case_stay_separate",),
        fails_with="^KeyChanged",
    ),
    Mutant(
        "a read of a case variant of a key name does not wait for a pending purge",
        "G2",
        "hsm_pool/partition/core/cluster/freshness.py",
        '    return ("key", name[1].lower()) if name[0] == "key" else name\n',
        "    return name\n",
        (f"{_NAMES}::test_pending_change_is_awaited_in_every_spelling",),
    ),
    Mutant(
        "a role on a purged legacy key applies to its case variant",
        "G8",
        "hsm_pool/partition/core/objects/lifecycle.py",
        "    if len(key_names.spellings(view, key.object_id)) > 1:\n",
        "    if False:\n",
        (f"{_NAMES}::test_role_on_one_legacy_key_does_not_apply_to_its_case_variant",),
    ),
)
