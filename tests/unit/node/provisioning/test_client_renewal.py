"""Client certificates are renewed with the same key and principal, also after they have expired."""

from __future__ import annotations

import json
import shutil
import ssl
from datetime import UTC, datetime, timedelta
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from click.testing import CliRunner, Result
from cryptography import x509

from hsm_pool.cli.access.client_commands import client_group
from hsm_pool.cli.common.failures import failure_of
from hsm_pool.cli.main import mhsm
from hsm_pool.client.connection import PaymentConnection
from hsm_pool.client.errors import PoolUnreachable
from hsm_pool.client.payment import PaymentHost
from hsm_pool.client.transport import channels
from hsm_pool.data_directory.pool_files import pool_settings
from hsm_pool.node.provisioning.layout import NewPool, provision
from hsm_pool.node.provisioning.pki import Authority

EXPIRED = timedelta(minutes=-1)


@pytest.fixture(scope="module")
def original(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("renewal") / "pool"
    provision(directory, NewPool(attended=False, recoverable_days=7, etcd_binary="/etcd"))
    return directory


@pytest.fixture
def directory(original: Path, tmp_path: Path) -> Path:
    return shutil.copytree(original, tmp_path / "pool", ignore=shutil.ignore_patterns("nodes"))


def issue(directory: Path, name: str, validity: timedelta, authority: Authority | None = None) -> Path:
    ca = directory / "pki" / "client-ca.crt"
    authority = authority or Authority.load(ca.read_bytes(), ca.with_suffix(".key").read_bytes())
    uri = f"spiffe://{pool_settings(directory)['pool_id']}/client/{name}"
    certificate, key = authority.issue(uri, validity=validity)
    file = directory / "clients" / f"{name}.crt"
    file.write_bytes(certificate)
    file.with_suffix(".key").write_bytes(key)
    return file


def renew(directory: Path, *arguments: str) -> Result:
    return CliRunner().invoke(client_group, ["renew", *arguments, "--data-dir", str(directory)])


def load(file: Path) -> x509.Certificate:
    return x509.load_pem_x509_certificate(file.read_bytes())


def connect(directory: Path, name: str) -> None:
    connection: Any = SimpleNamespace(
        clients={}, data_directory=str(directory), client_ca_file=str(directory / "pki" / "client-ca.crt")
    )
    channels.credentials(connection, name)


@pytest.mark.parametrize("name", ["reports", "administrator", "application"])
def test_an_expired_certificate_names_the_remedy_and_the_remedy_works(directory: Path, name: str) -> None:
    file = issue(directory, name, EXPIRED)
    file.chmod(0o640)
    old = load(file)
    with pytest.raises(PoolUnreachable, match=f"expired on .*mhsm client renew {name}$") as raised:
        connect(directory, name)
    assert failure_of(raised.value).next_steps == f"mhsm client renew {name}"
    assert renew(directory, name).stdout.startswith(f"renewed client/{name}")
    connect(directory, name)
    new = load(file)
    new.verify_directly_issued_by(load(directory / "pki" / "client-ca.crt"))
    assert (new.subject, list(new.extensions)) == (old.subject, list(old.extensions))
    assert round((new.not_valid_after_utc - datetime.now(UTC)) / timedelta(days=1)) == 825
    assert file.stat().st_mode & 0o777 == 0o640
    ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_cert_chain(file, file.with_suffix(".key"))  # the key fits


def test_renew_all_renews_only_certificates_it_can_extend(directory: Path) -> None:
    issue(directory, "reports", timedelta(days=30))
    issue(directory, "not-trusted", EXPIRED)
    for renewed in ({"client/not-trusted", "client/reports"}, set()):
        clients = json.loads(renew(directory, "--all", "--json").stdout)["clients"]
        assert len(clients) == 4
        assert {client["principal_id"] for client in clients if client["renewed"]} == renewed


@pytest.mark.parametrize(
    ("case", "message"),
    [
        ("another CA", "not issued by this pool's client CA"),
        ("another client", "is not the certificate of client/reports"),
        ("damaged", "cannot be renewed"),
        ("no CA key", "use the operator's directory"),
        ("expired CA", "client CA expired on"),
    ],
)
def test_a_failed_renewal_changes_nothing(directory: Path, case: str, message: str) -> None:
    other = issue(directory, "other", EXPIRED)
    ca = Authority("other", EXPIRED) if case.endswith("CA") else None
    file = issue(directory, "reports", EXPIRED, ca)
    if case in {"another client", "damaged"}:
        file.write_bytes(other.read_bytes()[: 100 if case == "damaged" else None])
    elif case == "no CA key":
        (directory / "pki" / "client-ca.key").unlink()
    elif ca and case == "expired CA":
        (directory / "pki" / "client-ca.crt").write_bytes(ca.certificate_pem)
        (directory / "pki" / "client-ca.key").write_bytes(ca.key_pem)
    before = file.read_bytes(), other.read_bytes()
    assert message in renew(directory, "reports").stderr
    assert renew(directory, "--all").exit_code == 1
    assert (file.read_bytes(), other.read_bytes()) == before


@pytest.mark.parametrize(
    ("arguments", "code"), [((), 2), (("a", "--all"), 2), (("nosuch",), 1), (("../pki/client-ca",), 1)]
)
def test_bad_arguments(directory: Path, arguments: tuple[str, ...], code: int) -> None:
    result = renew(directory, *arguments)
    assert (result.exit_code, type(result.exception)) == (code, SystemExit)


@pytest.mark.parametrize("days", [1, 825, 36_525], ids=["UTCTime", "825 days", "GeneralizedTime"])
def test_the_client_reads_the_same_expiry_as_the_x509_library(directory: Path, days: int) -> None:
    file = issue(directory, "reports", timedelta(days=days))
    pem = file.read_bytes()
    assert channels.expiry_of(pem) == load(file).not_valid_after_utc
    assert {channels.expiry_of(pem[:length]) for length in range(len(pem) - 40)} == {None}


def test_a_certificate_that_is_not_valid_yet_is_renewed(
    directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as patch:
        for name in ("_BACKDATED", "_LONG_LIVED_BACKDATED"):
            patch.setattr(f"hsm_pool.node.provisioning.pki.{name}", timedelta(days=-400))
        file = issue(directory, "reports", timedelta(days=400 + 825))
    assert renew(directory, "reports").stdout.startswith("renewed client/reports")
    assert load(file).not_valid_before_utc < datetime.now(UTC)


def test_an_expired_payment_client_names_the_remedy(directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    file = issue(directory, "payment-host", EXPIRED)
    issue(directory, "switch", EXPIRED)
    connection: Any = SimpleNamespace(
        payment=PaymentConnection("", "", str(file), str(file.with_suffix(".key")), [], None, 4)
    )
    with pytest.raises(OSError, match=r"expired on .*mhsm client renew switch$"):
        PaymentHost(connection, "switch")
    monkeypatch.setattr("hsm_pool.cli.payment.send_command.load_running", lambda _: connection)
    result = CliRunner().invoke(mhsm, ["payment", "send", "NC"])
    assert (result.exit_code, "next: mhsm client renew payment-host" in result.stderr) == (5, True)
