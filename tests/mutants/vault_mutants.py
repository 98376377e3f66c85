"""Mutants of vault isolation."""

from __future__ import annotations

from tests.mutants.mutant import Mutant

_VAULTS = "tests/unit/partition/core/objects/test_vaults.py"
_AUTHORITIES = "tests/unit/partition/pki/test_authorities.py"
_ROLES = "hsm_pool/partition/core/access/roles.py"
_EXISTENCE = f"{_VAULTS}::test_unauthorized_caller_cannot_tell_whether_a_vault_exists"

_CONDITIONS = "tests/unit/partition/core/access/test_conditions.py"

MUTANTS = (
    Mutant(
        "a condition is evaluated only for the requested spelling of a secret's name",
        "G8",
        _ROLES,
        "{requested, stored.object_id.name} if stored else {requested}",
        "{requested}",
        (f"{_CONDITIONS}::test_another_spelling_does_not_reach_an_excluded_secret",),
    ),
    Mutant(
        "a condition on an attribute that the request lacks is met",
        "G8",
        _ROLES,
        "(access.name_pending or None not in results)",
        "True",
        (f"{_CONDITIONS}::test_a_missing_attribute_never_grants_access",),
    ),
    Mutant(
        "all vaults share one sealing key",
        "G6",
        "hsm_pool/partition/store/sealing.py",
        "        if vault:\n",
        "        if False:\n",
        (f"{_VAULTS}::test_material_of_one_vault_does_not_open_in_another",),
    ),
    Mutant(
        "a role on a vault applies to all vaults with that name prefix",
        "G8",
        _ROLES,
        'f"{wanted.lower()}/".startswith(f"{assigned.lower()}/")',
        "wanted.lower().startswith(assigned.lower())",
        (_EXISTENCE,),
    ),
    Mutant(
        "a vault's access policies apply to every principal",
        "G8",
        _ROLES,
        "        if policy.principal_id in principals\n",
        "",
        (_EXISTENCE,),
    ),
    Mutant(
        "a vault's network rules reveal its existence to unauthorized callers",
        "G8",
        _ROLES,
        "    vault = vault_of_scope(access.scope)\n    if not _allowed(",
        "    vault = vault_of_scope(access.scope)\n    if vault and access.address:\n"
        "        _check_network(view, vault, access.address)\n    if not _allowed(",
        (_EXISTENCE,),
    ),
    Mutant(
        "a recreated vault reuses the CA key of its predecessor",
        "G3",
        "hsm_pool/partition/store/vault_authority.py",
        " {vault.created_ms} {name}",
        " {name}",
        ("tests/unit/partition/core/certificates/test_renewal.py::test_ca_key_is_unique_to_its_vault",),
    ),
    Mutant(
        "a vault's CA changes after a restore into another pool",
        "G1",
        "hsm_pool/partition/backup/contents.py",
        "if secret else vault",
        "if not secret else vault",
        (f"{_AUTHORITIES}::test_ca_survives_a_restore_into_another_pool",),
    ),
    Mutant(
        "a new vault's CA key is derived from the first epoch key",
        "G4",
        "hsm_pool/partition/services/vaults/vaults.py",
        "if serving.replica.record_level() >= record_levels.VAULT_AUTHORITIES:",
        "if False:",
        (f"{_AUTHORITIES}::test_old_epoch_keys_cannot_open_the_ca_of_a_later_vault",),
    ),
    Mutant(
        "other tenants read the contacts and issuers of a vault over gRPC",
        "G8",
        "hsm_pool/partition/services/vaults/certificates.py",
        "roles.permitted(call.access(), lambda view: vaults.vault(view, call.vault))",
        "(lambda view: vaults.vault(view, call.vault))",
        (
            "tests/integration/test_vaults.py::test_another_tenants_vault_looks_like_a_missing_vault_over_grpc",
        ),
    ),
    Mutant(
        "a pending non-exportable key can be made exportable",
        "G3",
        "hsm_pool/partition/core/certificates/certificates.py",
        "        _check_pending_key(record, command.policy)\n",
        "",
        ("tests/integration/test_certificate_requests.py::test_a_pending_key_does_not_become_exportable",),
    ),
    Mutant(
        "the committer does not validate the read set",
        "G1",
        "hsm_pool/partition/store/committer.py",
        "read_sets.validate(scratch, mutation.read_set)",
        "pass",
        (
            "tests/integration/test_certificate_requests.py::test_a_cancel_does_not_overwrite_a_completed_merge",
        ),
    ),
)
