"""Mutants of vault isolation."""

from __future__ import annotations

from tests.mutants.mutant import Mutant

_VAULTS = "tests/unit/partition/core/objects/test_vaults.py"


MUTANTS = (
    Mutant(
        "all vaults share one sealing key",
        "G6",
        "hsm_pool/partition/store/sealing.py",
        "        if vault:\n",
        "        if False:\n",
        (f"{_VAULTS}::test_material_of_one_vault_does_not_open_in_another",),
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
        "other tenants read the contacts and issuers of a vault over gRPC",
        "G8",
        "hsm_pool/partition/services/vaults/certificates.py",
        "roles.permitted(call.access(), lambda view: vaults.vault(view, call.vault))",
        "(lambda view: vaults.vault(view, call.vault))",
        (
            "tests/integration/vaults/test_vaults.py::test_another_tenants_vault_looks_like_a_missing_vault_over_grpc",
        ),
    ),
    Mutant(
        "a pending non-exportable key can be made exportable",
        "G3",
        "hsm_pool/partition/core/certificates/certificates.py",
        "        _check_pending_key(shared, command.policy)\n",
        "",
        (
            "tests/integration/vaults/test_certificate_requests.py::test_a_pending_key_does_not_become_exportable",
        ),
    ),
    Mutant(
        "the committer does not validate the read set",
        "G1",
        "hsm_pool/partition/store/committer.py",
        "read_sets.validate(scratch, mutation.read_set)",
        "pass",
        (
            "tests/integration/vaults/test_certificate_requests.py::test_a_cancel_does_not_overwrite_a_completed_merge",
        ),
    ),
)
