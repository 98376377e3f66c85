"""The official SDK and az's own commands against the REST API of real pools (G4).

``azure-keyvault-securitydomain`` is the client that az uses; the functions are those behind
``az keyvault security-domain``. Both are unmodified; only az's login is left out.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

pytest.importorskip("azure.cli", reason="azure-cli is not installed (scripts/setup azure): az is not tested")
pytest.importorskip("azure.keyvault.securitydomain", reason="its client is not installed, see above")

from azure.cli.command_modules.keyvault import custom
from azure.core.credentials import AccessToken
from azure.core.exceptions import ClientAuthenticationError, HttpResponseError
from azure.keyvault.securitydomain import SecurityDomainClient

from mhsm.keys.v1 import keys_pb2
from security_domain.officers import save_private_key
from tests.support.rest_client import download_body, token_of
from tests.support.running_pool import RunningPool, TestOfficer

pytestmark = [pytest.mark.pool, pytest.mark.slow]

EC: dict[str, Any] = {"key_type": keys_pb2.KEY_TYPE_EC, "curve": keys_pb2.CURVE_P256}


class Credential:
    """Gets tokens from the development issuer, and records the scopes that the challenge asked for."""

    def __init__(self, pool: RunningPool, name: str = "administrator") -> None:
        self._pool, self._name = pool, name
        self.scopes: list[str] = []

    def get_token(self, *scopes: str, **_: Any) -> AccessToken:
        self.scopes.extend(scopes)
        return AccessToken(token_of(self._pool, self._name)["access_token"], int(time.time()) + 600)


def client_of(pool: RunningPool, partition: int, credential: Any = None) -> SecurityDomainClient:
    endpoint = pool.connection.partitions[partition].rest_endpoint
    assert endpoint
    return SecurityDomainClient(
        f"https://localhost:{endpoint.rpartition(':')[2]}",
        credential or Credential(pool),
        verify_challenge_resource=False,
        connection_verify=pool.connection.client_ca_file,
    )


@pytest.fixture(scope="module")
def workspace(tmp_path_factory: pytest.TempPathFactory, officers: list[TestOfficer]) -> Path:
    """A directory with the officers' keys and certificates, as az reads them."""
    path = tmp_path_factory.mktemp("officers")
    for index, officer in enumerate(officers):
        (path / f"{index}.key").write_bytes(save_private_key(officer.key))
        certificate = x509.load_der_x509_certificate(officer.certificate_der)
        (path / f"{index}.cer").write_bytes(certificate.public_bytes(Encoding.PEM))
    return path


def certificates(workspace: Path) -> list[str]:
    return [str(workspace / f"{index}.cer") for index in range(3)]


def keys(workspace: Path, *quorum: int) -> list[str]:
    return [str(workspace / f"{index}.key") for index in quorum]


def restore_blob(client: SecurityDomainClient, workspace: Path, output: Path) -> str:
    """Encrypt the security domain for the exchange key of the client's pool, and return the file's path."""
    exchange_key, blob = str(output / "exchange.pem"), str(output / "blob.json")
    custom.security_domain_init_recovery(client, exchange_key)
    custom.security_domain_restore_blob(
        str(workspace / "domain.json"), exchange_key, keys(workspace, 2, 0), blob
    )
    return blob


@pytest.fixture(scope="module")
def pool(make_pool: Callable[..., RunningPool], workspace: Path) -> RunningPool:
    """An attended pool that az has activated, with a token from the challenge. It saves domain.json."""
    pool = make_pool(attended=True)
    credential = Credential(pool)
    client = client_of(pool, 0, credential)
    with pytest.raises(HttpResponseError, match="NotActivated"):
        client.get_download_status()
    assert credential.scopes[0] == "https://managedhsm.azure.net/.default"
    status = custom.security_domain_download(
        client, certificates(workspace), str(workspace / "domain.json"), 2
    )
    assert status.status == "Success"
    pool.await_states(["SERVING"] * 3)
    return pool


def test_a_second_download_needs_the_same_quorum_and_a_ceremony_needs_a_role(
    pool: RunningPool, workspace: Path
) -> None:
    client = client_of(pool, 0)
    with pytest.raises(HttpResponseError, match="AlreadyActivated"):
        custom.security_domain_download(client, certificates(workspace), str(workspace / "second.json"), 3)
    assert not (workspace / "second.json").exists()
    custom.security_domain_download(client, certificates(workspace), str(workspace / "second.json"), 2)
    assert (workspace / "second.json").read_bytes() == (workspace / "domain.json").read_bytes()
    stranger = client_of(pool, 1, Credential(pool, "stranger"))
    with pytest.raises(HttpResponseError, match="AccessDenied"):
        stranger.get_transfer_key()


def test_az_restores_a_locked_pool(pool: RunningPool, workspace: Path, tmp_path: Path) -> None:
    """``init-recovery``, ``restore-blob`` on an offline machine, ``upload --restore-blob``."""
    with pool.client() as user:
        user.create_key("kept", **EC)
    pool.kill_everything()
    pool.await_states(["LOCKED"] * 3)
    client = client_of(pool, 1)
    status = custom.security_domain_upload(
        client, restore_blob(client, workspace, tmp_path), restore_blob=True
    )
    assert status.status == "Success"
    pool.await_states(["SERVING"] * 3)
    with pool.client() as user:
        user.sign("keys/kept", "ES256", bytes(32))


@pytest.mark.full
@pytest.mark.usefixtures("pool")
@pytest.mark.pool(count=2)
def test_az_restores_a_lost_domain_into_a_new_pool(
    make_pool: Callable[..., RunningPool], workspace: Path, tmp_path: Path
) -> None:
    """One-step ``upload`` with keys and file; a bad token and a blob for another key are rejected first."""
    pool = make_pool(attended=True)

    class Bad(Credential):
        def get_token(self, *_: str, **__: Any) -> AccessToken:
            return AccessToken("x", int(time.time()) + 600)

    with pytest.raises(ClientAuthenticationError):
        client_of(pool, 0, Bad(pool)).get_transfer_key()
    for_another_key = restore_blob(client_of(pool, 1), workspace, tmp_path)
    with pool.client("administrator") as administrator:
        administrator.cancel_ceremony(1, administrator.get_ceremony(1).attempt_id)
    client = client_of(pool, 2)
    custom.security_domain_init_recovery(client, str(workspace / "other.pem"))
    with pytest.raises(HttpResponseError, match="BadParameter"):
        custom.security_domain_upload(client, for_another_key, restore_blob=True)
    status = custom.security_domain_upload(
        client,
        str(workspace / "domain.json"),
        sd_exchange_key=str(workspace / "other.pem"),
        sd_wrapping_keys=keys(workspace, 1, 2),
    )
    assert status.status == "Success"
    pool.await_states(["SERVING"] * 3)
    pool.down()


@pytest.mark.full
def test_the_sdks_poller_waits_for_the_activation(
    make_pool: Callable[..., RunningPool], officers: list[TestOfficer]
) -> None:
    """The poller is not done at once, and the domain comes from the first response, not from a poll."""
    pool = make_pool(attended=True)
    body = download_body(officers, 2)
    poller = client_of(pool, 0).begin_download(certificate_info=body)
    assert not poller.done()
    assert '"shamir_share"' in poller.result().value
    pool.await_states(["SERVING"] * 3)
    pool.down()
