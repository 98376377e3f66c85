"""A denial is explained with the least privileged role at the narrowest known scope."""

from __future__ import annotations

import pytest

from hsm_pool.common.audit.audit_record import AuditRecord
from hsm_pool.console.permissions import for_record


@pytest.mark.parametrize(
    ("operation", "properties", "expected"),
    [
        ("KeyGet", {"keyName": "k"}, [("Managed HSM Crypto Auditor", "/keys/k")]),
        ("KeyGet", {"keyName": "v1/keys/k"}, [("Key Vault Reader", "/vaults/v1/keys/k")]),
        ("KeyPurge", {"vault": "v1"}, [("Key Vault Crypto Officer", "/vaults/v1")]),
        ("KeySign", {}, [("Managed HSM Crypto User", ""), ("Key Vault Crypto User", "")]),
        ("SecretGet", {}, [("Key Vault Secrets User", "")]),
        ("KeySign", {"requestUri": "https://h/keys/k/sign"}, [("Managed HSM Crypto User", "/keys/k")]),
        ("KeyList", {"requestUri": "https://h/keys"}, [("Managed HSM Crypto Auditor", "/")]),
        ("VaultDelete", {"vault": "v1"}, [("Managed HSM Administrator", "/")]),
        ("Drain", {}, []),
    ],
)
def test_the_suggested_role_and_scope(operation, properties, expected):
    def grants(reason):
        fields = {
            "operationName": operation,
            "time": "",
            "resultDescription": reason,
            "properties": properties,
        }
        return [(grant.role, grant.scope) for grant in for_record(AuditRecord(fields), "client/c")]

    assert grants("PERMISSION_DENIED") == expected
    assert grants("SECRET_DISABLED") == grants("DISALLOWED_BY_POLICY") == []
