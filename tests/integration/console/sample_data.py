"""Contents for a pool that the console shows."""

from __future__ import annotations

import contextlib
import re
import shlex
from datetime import UTC, datetime, timedelta
from pathlib import Path

from click.testing import CliRunner

from hsm_pool.cli.main import mhsm as cli
from hsm_pool.client import calls
from hsm_pool.errors import PermissionDenied
from hsm_pool.partition.core.access.roles import CRYPTO_AUDITOR
from security_domain import officers
from tests.support.rest_client import RestClient
from tests.support.running_pool import PoolAccess, TestOfficer, mhsm
from tests.support.vault_client import VaultClient

READER = "reader"
NOBODY = "nobody"
VAULT = "payments"
_VAULT_READER = "21090545-7ca7-4776-b22c-e363652d74d2"


def fill(pool: PoolAccess) -> None:
    """Create keys, a vault with objects, a reader, a client without roles, a denial and a finding."""
    for name in (READER, NOBODY):
        assert (
            CliRunner().invoke(cli, ["client", "create", name, "--data-dir", str(pool.directory)]).exit_code
            == 0
        )
    create_objects(pool)


def create_objects(pool: PoolAccess) -> None:
    """Create the part of the sample data that a reset removes."""
    with pool.client("administrator") as administrator:
        administrator.create_vault(
            VAULT, administrators=["client/application", pool.connection.rest.client_id]
        )
        administrator.create_role_assignment(f"client/{READER}", CRYPTO_AUDITOR.role_definition_id)
        administrator.create_role_assignment(f"client/{READER}", _VAULT_READER, f"/vaults/{VAULT}")
    soon = datetime.now(UTC) + timedelta(days=12)
    with pool.client() as client:
        client.create_key(
            "release-signing", key_type="EC", curve="P-256", tags={"team": "build", "env": "prod"}
        )
        client.create_key(
            "storage-kek", key_type="oct", size_bits=256, key_attributes=calls.attributes(expires=soon)
        )
        client.create_key(
            "legacy", key_type="EC", curve="P-384", key_attributes=calls.attributes(enabled=False)
        )
        client.create_key("retired", key_type="oct", size_bits=128)
        client.delete_key("keys/retired")
        for value in ("hunter1", "hunter2"):
            client.set_secret(f"vaults/{VAULT}/secrets/db-password", value, content_type="text/plain")
        client.set_secret(
            f"vaults/{VAULT}/secrets/api-token", "token", expires=soon, tags={"owner": "checkout"}
        )
        policy = {
            "issuer": {"name": "Self"},
            "key_props": {"kty": "EC", "crv": "P-256"},
            "x509_props": {"subject": "CN=pay.example.com", "sans": {"dns_names": ["pay.example.com"]}},
        }
        client.create_certificate(f"vaults/{VAULT}/certificates/web", policy)
    azure = VaultClient(RestClient(pool, name="development"), VAULT)
    assert azure("POST", "/keys/scratch/create", {"kty": "oct"}).status == 400  # a finding
    with pool.client(READER) as reader, contextlib.suppress(PermissionDenied):
        reader.get_secret(f"vaults/{VAULT}/secrets/db-password")


def certificates_pem(found: list[TestOfficer]) -> str:
    """Return the officers' certificates as an administrator pastes them."""
    return "".join(officers.certificate_pem(officer.certificate_der).decode() for officer in found)


def write_keys(found: list[TestOfficer], directory: Path) -> None:
    """Write the officers' private keys under the names that mhsm officers create gives them."""
    for number, officer in enumerate(found, start=1):
        (directory / f"officer-{number}.key").write_bytes(officers.save_private_key(officer.key))


def run_shown(command: str, directory: Path) -> None:
    """Run a command that the console shows, in ``directory``, with the keys of :func:`write_keys`."""
    program, *arguments = shlex.split(re.sub(r"KEY_FILE_(\d+)", r"officer-\1.key", command))
    assert program == "mhsm"
    confirmation = ["--yes"] if "submit-share" in arguments else []  # an officer confirms at a terminal
    mhsm(*arguments, *confirmation, cwd=directory)
