"""The environment variables of a program under mhsm run."""

from __future__ import annotations

import os
from dataclasses import fields
from pathlib import Path
from unittest.mock import Mock

import pytest

from hsm_pool.client.connection import GatewayConnection
from hsm_pool.cloud.programs import environment

HSM = "https://mhsm.managedhsm.azure.net"
REAL_ANSIBLE_SIGN_IN = {
    **{f"AZURE_{name}": "real" for name in ("TENANT", "SECRET", "PROFILE", "AD_USER", "PASSWORD")},
    **{f"AZURE_{name}": "real" for name in ("X509_CERTIFICATE_PATH", "THUMBPRINT", "FEDERATED_TOKEN")},
    **{f"AZURE_{name}": "real" for name in ("CLOUD_ENVIRONMENT", "ADFS_AUTHORITY_URL")},
    "ANSIBLE_AZURE_AUTH_SOURCE": "credential_file",
}

ISSUED = {"client_id": "client", "client_secret": "secret", "federated_token": "1", "selecting_token": "2"}


@pytest.mark.parametrize(
    ("inherited", "vault", "expected"),
    [
        ("", "", HSM),
        ("https://127.0.0.1:8443", "", HSM),
        ("https://shop.vault.azure.net/", "", "https://shop.vault.azure.net/"),
        ("https://test-1.vault.localhost:8443", "", "https://test-1.vault.azure.net"),
        ("https://test-1.vault.localhost:8443/", "kv1", "https://kv1.vault.azure.net"),
    ],
)
def test_the_inherited_url_selects_the_same_vault(inherited: str, vault: str, expected: str) -> None:
    urls = environment._urls(Mock(hsm_url=HSM), {"AZURE_KEYVAULT_URL": inherited}, vault)
    assert urls == {"AZURE_KEYVAULT_URL": expected, "AZURE_MANAGEDHSM_URL": HSM}


@pytest.mark.parametrize(
    ("credential", "has_az", "expected"),
    [
        ("all", True, {"AZURE_SECRET": "secret"}),
        ("secret", True, {"AZURE_SECRET": "secret"}),
        ("managed-identity", True, {"ANSIBLE_AZURE_AUTH_SOURCE": "msi"}),
        ("workload-identity", True, {"ANSIBLE_AZURE_AUTH_SOURCE": "cli"}),
        ("workload-identity", False, {}),
    ],
)
def test_ansible_gets_the_chosen_method_and_no_inherited_identity(
    credential: str, has_az: bool, expected: dict[str, str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(environment, "principal_credentials", lambda *_: ISSUED)
    monkeypatch.setattr(environment, "proxy_and_trust", lambda *_: {})
    if has_az:
        (tmp_path / "az").touch(mode=0o700)
    gateway = GatewayConnection(**dict.fromkeys((field.name for field in fields(GatewayConnection)), "pool"))
    inherited = {**REAL_ANSIBLE_SIGN_IN, "PATH": str(tmp_path)}
    changes = environment.prepare(Mock(data_directory=str(tmp_path)), gateway, inherited, "alice", credential)
    seen = {
        name: value for name, value in changes.applied_to(inherited).items() if name in REAL_ANSIBLE_SIGN_IN
    }
    assert seen == {"AZURE_TENANT": "pool", **expected}


def test_az_sends_no_telemetry_from_any_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(environment, "principal_credentials", lambda *_: ISSUED)
    monkeypatch.setattr(environment, "proxy_and_trust", lambda *_: {})
    gateway = GatewayConnection(**dict.fromkeys((field.name for field in fields(GatewayConnection)), "pool"))
    changes = environment.prepare(Mock(data_directory=str(tmp_path)), gateway, {}, "alice", "all")
    assert changes.applied_to({})["AZURE_CORE_COLLECT_TELEMETRY"] == "false"


def test_az_uses_bicep_only_if_it_is_on_the_path(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(environment, "principal_credentials", lambda *_: ISSUED)
    monkeypatch.setattr(environment, "proxy_and_trust", lambda *_: {})
    gateway = GatewayConnection(**dict.fromkeys((field.name for field in fields(GatewayConnection)), "pool"))

    def options(**inherited: str) -> list[str | None]:
        inherited["PATH"] = str(tmp_path)
        changes = environment.prepare(Mock(data_directory=str(tmp_path)), gateway, inherited, "alice")
        variables = changes.applied_to(inherited)
        return [variables.get(f"AZURE_BICEP_{name}") for name in ("USE_BINARY_FROM_PATH", "CHECK_VERSION")]

    assert options() == [None, None]
    (tmp_path / "bicep").touch(mode=0o700)
    assert options() == ["true", "false"]
    assert options(AZURE_BICEP_USE_BINARY_FROM_PATH="false") == ["false", "false"]


@pytest.mark.parametrize(
    ("name", "value", "has_az", "is_kept"),
    [
        ("MSAL_FORCE_REGION", "westeurope", False, False),
        ("AZURE_TOKEN_CREDENTIALS", "dev", False, False),
        ("AZURE_TOKEN_CREDENTIALS", "dev", True, True),
        ("AZURE_TOKEN_CREDENTIALS", "VisualStudioCodeCredential", True, False),
        ("AZURE_TOKEN_CREDENTIALS", "prod", False, True),
        ("AZURE_TOKEN_CREDENTIALS", "ManagedIdentityCredential", False, True),
    ],
)
def test_variables_that_prevent_the_sign_in_are_removed(name, value, has_az, is_kept, tmp_path, monkeypatch):
    monkeypatch.setattr(environment, "principal_credentials", lambda *_: ISSUED)
    monkeypatch.setattr(environment, "proxy_and_trust", lambda *_: {})
    if has_az:
        (tmp_path / "az").touch(mode=0o700)
    gateway = GatewayConnection(**dict.fromkeys((field.name for field in fields(GatewayConnection)), "pool"))
    inherited = {name: value, "PATH": str(tmp_path)}
    changes = environment.prepare(Mock(data_directory=str(tmp_path)), gateway, inherited, "alice")
    assert (name in changes.applied_to(inherited)) == is_kept


def test_only_the_most_recently_used_profiles_are_retained(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(environment, "principal_credentials", lambda *_: ISSUED)
    monkeypatch.setattr(environment, "proxy_and_trust", lambda *_: {})
    monkeypatch.setattr("hsm_pool.limits.CLIENT_PROFILES_MAX", 2)
    gateway = GatewayConnection(**dict.fromkeys((field.name for field in fields(GatewayConnection)), "pool"))
    clients = tmp_path / "cloud-clients"
    clients.mkdir()
    (clients / "ca-bundle.crt").touch()
    for name in ("alice", "bob", "alice", "carol"):
        for path in clients.iterdir():
            os.utime(path, (0, path.stat().st_mtime - 60))
        environment.prepare(Mock(data_directory=str(tmp_path)), gateway, {}, name, "secret")
    assert sorted(path.name for path in clients.iterdir()) == ["as-alice", "as-carol", "ca-bundle.crt"]
