"""Key Vault references in environment variables."""

from __future__ import annotations

import pytest

from hsm_pool.client.cloud_errors import CloudError
from hsm_pool.cloud.programs import app_settings
from hsm_pool.common.azure import placeholder_text

HOST = "kv1.vault.azure.net"


def resolve(variables, read):
    warnings = []
    return app_settings.resolve(variables, read, warnings.append), warnings


def unexpected(host, path):
    pytest.fail(f"{host}{path} was requested")


@pytest.mark.parametrize(
    ("fields", "path"),
    [
        (f"SecretUri=https://{HOST}/secrets/db", "/secrets/db"),
        (f"SecretUri=https://{HOST}/secrets/db/", "/secrets/db"),
        ("secreturi=https://KV1.vault.azure.net:443/secrets/db/0a1b", "/secrets/db/0a1b"),
        ("VaultName=kv1;SecretName=db", "/secrets/db"),
        ("VaultName=kv1;SecretName=db;SecretVersion=", "/secrets/db"),
        ("SecretVersion=0a1b; SecretName=db; VaultName=kv1;", "/secrets/db/0a1b"),
    ],
)
def test_a_reference_is_replaced_by_its_secret(fields, path):
    variables = {"A": f"@Microsoft.KeyVault({fields})", "B": f"x @Microsoft.KeyVault({fields})"}
    assert resolve(variables, lambda *address: "".join(address)) == (variables | {"A": HOST + path}, [])


@pytest.mark.parametrize(
    "rest",
    [
        "SecretUri=https://kv1.vault.azure.net.example/secrets/db)",
        "SecretUri=https://kv1.example/secrets/db)",
        f"SecretUri=https://{HOST}:8443/secrets/db)",
        f"SecretUri=http://{HOST}/secrets/db)",
        f"SecretUri=https://{HOST}/keys/db)",
        f"SecretUri=https://{HOST}/secrets/db;VaultName=kv2)",
        "VaultName=kv1.example#;SecretName=db)",
        "VaultName=kv1;SecretName=db/0a1b)",
        "VaultName=kv1;SecretName=db;SecretName=other)",
        "VaultName=kv1;SecretName=db",
        "VaultName=kv1)",
        ")",
    ],
)
def test_an_invalid_reference_is_kept_and_sends_no_request(rest):
    variables = {"A": f"@Microsoft.KeyVault({rest}"}
    resolved, [warning] = resolve(variables, unexpected)
    assert resolved == variables
    assert warning.startswith("A keeps its Key Vault reference: the reference must have")


def test_a_failure_names_its_cause_and_does_not_affect_other_references():
    def read(_host, path):
        if path.endswith("denied"):
            raise CloudError("No\r\nrole.", 403, {"code": "Forbidden", "innererror": {"code": "ByRbac"}})
        return "pass\0word" if path.endswith("nul") else "two\nlines"

    nul = "the secret has a NUL character, which an environment variable cannot hold"
    names = {"A": "denied", "B": "nul", "C": "fine"}
    variables = {key: f"@Microsoft.KeyVault(VaultName=kv1;SecretName={name})" for key, name in names.items()}
    assert resolve(variables, read) == (
        variables | {"C": "two\nlines"},
        [
            "A keeps its Key Vault reference: ByRbac: No role.",
            f"B keeps its Key Vault reference: {nul}",
        ],
    )


def test_a_secret_with_a_placeholder_is_reported_without_its_value():
    value = f"Password=real;Key={placeholder_text.KEY}"
    assert resolve({"A": "@Microsoft.KeyVault(VaultName=kv1;SecretName=db)"}, lambda *_: value) == (
        {"A": value},
        ["A refers to a secret that contains a placeholder"],
    )


def test_a_vault_that_does_not_respond_is_asked_once():
    requests = []

    def read(host, _path):
        requests.append(host)
        raise CloudError("no response")

    variables = {name: f"@Microsoft.KeyVault(VaultName=kv1;SecretName={name})" for name in "AB"}
    resolved, warnings = resolve(variables, read)
    assert (resolved, len(warnings), requests) == (variables, 2, [HOST])
