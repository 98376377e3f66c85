"""G3, G5: a certificate identifies its holder for one plane and one purpose only."""

from __future__ import annotations

import ipaddress
import os
import ssl
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from pathlib import Path
from types import SimpleNamespace

import pytest
from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.x509.oid import ExtendedKeyUsageOID, ObjectIdentifier

from hsm_pool.node.cloud import cloud_certificates
from hsm_pool.node.provisioning import pki
from hsm_pool.node.provisioning.layout import NewPool, provision
from hsm_pool.node.provisioning.pki import Authority
from hsm_pool.node.provisioning.server_certificates import VAULT_HOSTS, renew
from hsm_pool.status.inspection import near_expiry, read_files

URI = "spiffe://0123456789abcdef/partition/1"
PLANES = ("client", "peer", "fabric", "node")
_ROUNDS_MAX = 10


@pytest.fixture(scope="module")
def authority() -> Authority:
    return Authority("a plane")


@pytest.fixture(scope="module")
def directory(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return the data directory of a pool whose files nobody can read by the process's umask alone."""
    directory = tmp_path_factory.mktemp("pki") / "data"
    before = os.umask(0)
    try:
        provision(directory, NewPool(attended=True, recoverable_days=90, etcd_binary="etcd"))
    finally:
        os.umask(before)
    return directory


def load(pem: bytes) -> x509.Certificate:
    return x509.load_pem_x509_certificate(pem)


def names_of(certificate: x509.Certificate) -> x509.SubjectAlternativeName:
    return certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value


def public_bytes(key: object) -> bytes:
    assert isinstance(key, ec.EllipticCurvePublicKey)
    return key.public_bytes(serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo)


def roots_in(directory: Path) -> dict[bytes, x509.Certificate]:
    """Return every CA certificate in a pool, by public key."""
    found = {}
    for path in directory.rglob("*.crt"):
        certificate = load(path.read_bytes())
        if certificate.extensions.get_extension_for_class(x509.BasicConstraints).value.ca:
            found[public_bytes(certificate.public_key())] = certificate
    return found


def identities_in(directory: Path) -> dict[Path, x509.Certificate]:
    """Return every end-entity certificate, by file."""
    loaded = {path: load(path.read_bytes()) for path in sorted(directory.rglob("*.crt"))}
    return {
        path: certificate
        for path, certificate in loaded.items()
        if not certificate.extensions.get_extension_for_class(x509.BasicConstraints).value.ca
    }


def signed_by(certificate: x509.Certificate, root: x509.Certificate) -> bool:
    """Return whether a root's key signed a certificate, whatever the names say."""
    key, algorithm = root.public_key(), certificate.signature_hash_algorithm
    assert isinstance(key, ec.EllipticCurvePublicKey)
    assert algorithm is not None
    try:
        key.verify(certificate.signature, certificate.tbs_certificate_bytes, ec.ECDSA(algorithm))
    except InvalidSignature:
        return False
    return True


@pytest.mark.parametrize("server", [False, True])
def test_an_identity_has_exactly_one_uri(authority: Authority, server: bool) -> None:
    names = names_of(load(authority.issue(URI, server=server)[0]))
    assert names.get_values_for_type(x509.UniformResourceIdentifier) == [URI]


def test_only_server_certificates_have_local_host_names(authority: Authority) -> None:
    client, server = (
        names_of(load(authority.issue(URI, server=is_server)[0])) for is_server in (False, True)
    )
    assert len(client) == 1
    assert len(server) == 3
    assert server.get_values_for_type(x509.DNSName) == ["localhost"]
    assert server.get_values_for_type(x509.IPAddress) == [ipaddress.ip_address("127.0.0.1")]


@pytest.mark.parametrize(
    ("server", "client", "expected"),
    [
        (False, True, [ExtendedKeyUsageOID.CLIENT_AUTH]),
        (True, True, [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]),
        (True, False, [ExtendedKeyUsageOID.SERVER_AUTH]),
    ],
)
def test_extended_key_usages_are_those_that_were_asked_for(
    authority: Authority, server: bool, client: bool, expected: Sequence[ObjectIdentifier]
) -> None:
    certificate = load(authority.issue(URI, server=server, client=client)[0])
    assert list(certificate.extensions.get_extension_for_class(x509.ExtendedKeyUsage).value) == expected


def test_a_ca_signs_end_entity_certificates_only() -> None:
    certificate = load(Authority("a plane").certificate_pem)
    constraints = certificate.extensions.get_extension_for_class(x509.BasicConstraints)
    usage = certificate.extensions.get_extension_for_class(x509.KeyUsage)
    assert constraints.critical
    assert (constraints.value.ca, constraints.value.path_length) == (True, 0)
    assert usage.critical
    assert usage.value.key_cert_sign
    assert not usage.value.digital_signature


def test_an_identity_cannot_sign_certificates_and_chains_to_its_ca(authority: Authority) -> None:
    certificate, root = load(authority.issue(URI)[0]), load(authority.certificate_pem)
    constraints = certificate.extensions.get_extension_for_class(x509.BasicConstraints)
    usage = certificate.extensions.get_extension_for_class(x509.KeyUsage)
    assert constraints.critical
    assert not constraints.value.ca
    assert usage.critical
    assert usage.value.digital_signature
    assert not usage.value.key_cert_sign
    certificate.verify_directly_issued_by(root)
    named = certificate.extensions.get_extension_for_class(x509.AuthorityKeyIdentifier).value
    own = root.extensions.get_extension_for_class(x509.SubjectKeyIdentifier).value
    assert named.key_identifier == own.digest


def test_every_identity_has_its_own_key_and_serial_number_and_is_valid_now(authority: Authority) -> None:
    issued = [authority.issue(URI) for _ in range(4)]
    certificates = [load(certificate) for certificate, _ in issued]
    assert len({certificate.serial_number for certificate in certificates}) == 4
    assert len({public_bytes(certificate.public_key()) for certificate in certificates}) == 4
    for certificate, (_, key_pem) in zip(certificates, issued, strict=True):
        key = serialization.load_pem_private_key(key_pem, None)
        assert isinstance(key, ec.EllipticCurvePrivateKey)
        assert public_bytes(key.public_key()) == public_bytes(certificate.public_key())
        now = datetime.now(UTC)
        assert certificate.not_valid_before_utc < now < certificate.not_valid_after_utc


# -- in a pool ---------------------------------------------------------------------------


def test_a_pool_has_eight_cas_and_each_identity_chains_to_one(directory: Path) -> None:
    """Client, peer, fabric and node plane, store clients, store members, platform and owner (G5)."""
    roots = roots_in(directory)
    assert len(roots) == 8
    assert len({root.subject for root in roots.values()}) == 8
    identities = identities_in(directory)
    # 2 clients, controller, cloud process; a node: 4 planes, agent, platform, owner, 3 of the store.
    assert len(identities) == 4 + 3 * 10
    for path, certificate in identities.items():
        issuers = [root for root in roots.values() if signed_by(certificate, root)]
        assert len(issuers) == 1, path
        trusted = path.with_name(f"{path.stem}-trusted.crt")
        if path.name in {"platform.crt", "owner.crt"}:
            trusted = path.with_name("root.crt")
        assert load(trusted.read_bytes()) == issuers[0], path


def test_every_name_in_a_pool_is_one_uri_and_belongs_to_its_owner(directory: Path) -> None:
    pool_ids = set()
    for path, certificate in identities_in(directory).items():
        (uri,) = names_of(certificate).get_values_for_type(x509.UniformResourceIdentifier)
        pool_id, _, owner = uri.removeprefix("spiffe://").partition("/")
        pool_ids.add(pool_id)
        parts = path.relative_to(directory).parts
        if parts[0] == "clients":
            assert owner == f"client/{path.stem}"
        elif parts[0] in {"fabric", "token-issuer"}:
            assert owner == parts[0]
        else:
            kind = {"agent": "node", "platform": "platform", "store-server": "store", "store-peer": "store"}
            assert owner == f"{kind.get(path.stem, 'partition')}/{parts[1]}"
    assert len(pool_ids) == 1


def test_client_only_identities_lack_server_auth(directory: Path) -> None:
    """A stolen client, agent or controller identity cannot impersonate a partition."""
    for path, certificate in identities_in(directory).items():
        if path.parent.name in {"platform", "owner"}:
            continue  # signs evidence; its CA is not the root of any plane
        usages = set(certificate.extensions.get_extension_for_class(x509.ExtendedKeyUsage).value)
        only_calls = path.stem in {"administrator", "application", "controller", "agent", "store-client"}
        assert (ExtendedKeyUsageOID.SERVER_AUTH not in usages) == only_calls, path


def _handshake(directory: Path, server: Path, client: Path) -> bool:
    """Return whether two identities accept each other in TLS, both sides verifying."""
    server_context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    client_context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    for context, identity in ((server_context, server), (client_context, client)):
        context.load_cert_chain(identity.with_suffix(".crt"), identity.with_suffix(".key"))
        context.load_verify_locations(identity.with_name(f"{identity.stem}-trusted.crt"))
        context.verify_mode = ssl.CERT_REQUIRED
    to_server, to_client = ssl.MemoryBIO(), ssl.MemoryBIO()
    sides = [
        client_context.wrap_bio(to_client, to_server, server_hostname="localhost"),
        server_context.wrap_bio(to_server, to_client, server_side=True),
    ]
    for _ in range(_ROUNDS_MAX):
        waiting = []
        for side in sides:
            try:
                side.do_handshake()
            except ssl.SSLWantReadError:
                waiting.append(side)
            except ssl.SSLError:
                return False
        sides = waiting
        if not sides:
            return True
    raise AssertionError("the handshake does not end")


@pytest.mark.slow
def test_an_identity_of_one_plane_fails_in_the_handshake_of_every_other(directory: Path) -> None:
    """G5: tried with the files that the processes load, each plane against each."""
    server, client = directory / "nodes" / "0" / "pki", directory / "nodes" / "1" / "pki"
    planes = (*PLANES, "store-client")
    accepted = {
        (mine, theirs)
        for mine in (*PLANES, "store-server", "store-peer")
        for theirs in (*planes, "store-peer")
        if _handshake(directory, server / mine, client / theirs)
    }
    expected = {(plane, plane) for plane in PLANES}
    assert accepted == expected | {("store-server", "store-client"), ("store-peer", "store-peer")}


def test_clients_agent_and_controller_reach_their_own_plane_only(directory: Path) -> None:
    callers = {
        "client": directory / "clients" / "application",
        "fabric": directory / "fabric" / "controller",
        "node": directory / "nodes" / "1" / "pki" / "agent",
    }
    for own, caller in callers.items():
        served = [
            plane for plane in PLANES if _handshake(directory, directory / "nodes/0/pki" / plane, caller)
        ]
        assert served == [own]


def test_only_the_client_ca_key_is_stored(directory: Path) -> None:
    """G3: reading the whole data directory is not enough to certify a new partition, agent or platform."""
    roots = roots_in(directory)
    kept = []
    for path in directory.rglob("*.key"):
        if path.name == "sealing.key":
            assert len(path.read_bytes()) == 32
            continue
        key = serialization.load_pem_private_key(path.read_bytes(), None)
        assert isinstance(key, ec.EllipticCurvePrivateKey)
        if public_bytes(key.public_key()) in roots:
            kept.append(path.relative_to(directory))
    assert kept == [Path("pki/client-ca.key")]


def test_key_files_are_owner_only(directory: Path) -> None:
    keys = list(directory.rglob("*.key"))
    assert len(keys) == 1 + 4 + 3 * 11
    assert {path.stat().st_mode & 0o7777 for path in keys} == {0o600}
    for path in directory.rglob("*"):
        if path.is_file() and path.suffix != ".key":
            assert b"PRIVATE KEY" not in path.read_bytes(), path


def test_a_reloaded_ca_issues_as_before(authority: Authority) -> None:
    """As in `mhsm client create`: the certificate chains to the same root; a mismatched key is rejected."""
    loaded = Authority.load(authority.certificate_pem, authority.key_pem)
    certificate = load(loaded.issue(URI)[0])
    certificate.verify_directly_issued_by(load(authority.certificate_pem))
    with pytest.raises(ValueError, match="does not match its certificate"):
        Authority.load(authority.certificate_pem, Authority("another").key_pem)


def test_pool_certificates_do_not_expire_during_the_pools_lifetime(tmp_path: Path) -> None:
    """G1: the CA keys are deleted, so an expired certificate would cut partitions off from the store.

    Client-facing certificates are the exception and are renewed at startup, because Apple's systems reject
    long-lived server certificates.
    """
    pool = tmp_path / "pool"
    pool_id = provision(pool, NewPool(attended=True, recoverable_days=7, etcd_binary="etcd"))
    shown = {pool / f"nodes/{index}/pki/client.crt" for index in range(3)}
    assert {file for file in pool.rglob("*.crt") if lasts_days(file) < 50 * 365} == shown
    authority = Authority.load(*((pool / f"pki/client-ca.{kind}").read_bytes() for kind in ("crt", "key")))
    for days, renewed in ((824, False), (300, True), (0, True)):
        ends = timedelta(days=days, hours=1)
        pem, _ = authority.issue("urn:p", server=True, hosts=[VAULT_HOSTS], validity=ends)
        for file in shown:
            file.write_bytes(pem)
        renew(pool, pool_id, range(3))
        assert {(file.read_bytes() != pem, lasts_days(file) >= 824) for file in shown} == {(renewed, True)}


def lasts_days(file: Path) -> int:
    ends = x509.load_pem_x509_certificate(file.read_bytes()).not_valid_after_utc
    return (ends - datetime.now(UTC)).days


def test_an_older_pool_warns_before_its_certificates_expire(tmp_path: Path) -> None:
    """A backup can be taken only while the pool still serves."""
    file = tmp_path / "client-ca.crt"
    assert near_expiry(file) is None
    for days, warned in ((825, False), (150, True), (1, True)):
        file.write_bytes(Authority("client plane", timedelta(days=days)).certificate_pem)
        assert bool(near_expiry(file)) is warned


def test_a_start_reissues_the_certificates_of_a_start_whose_clock_was_ahead(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def start() -> dict[Path, x509.Certificate]:
        renew(pool, pool_id, range(3), "10.0.0.1")
        cloud_certificates.issue_for_first_pool(pool, "hsm")
        files = [file for file in pool.rglob("*") if file.suffix in {".crt", ".pem"}]
        return {file: load(file.read_bytes()) for file in files if b"CERTIFICATE" in file.read_bytes()}

    pool = tmp_path / "pool"
    pool_id = provision(pool, NewPool(attended=True, recoverable_days=7, etcd_binary="etcd"))
    with monkeypatch.context() as patch:
        patch.setattr(pki, "_BACKDATED", timedelta(days=-400))
        patch.setattr(pki, "_LONG_LIVED_BACKDATED", timedelta(days=-400))
        before = start()
    early = {file for file in before if before[file].not_valid_before_utc > datetime.now(UTC)}
    assert {pool / "nodes/2/pki/client.crt", pool / cloud_certificates.CA_CERTIFICATE} <= early
    after = start()
    assert [file for file in after if after[file].not_valid_before_utc > datetime.now(UTC)] == []
    ca = pool / cloud_certificates.CA_CERTIFICATE
    after[ca].verify_directly_issued_by(before[ca])  # the key is the same, so exported copies still work


@pytest.mark.parametrize(("days", "warned"), [(500, False), (150, True)])
def test_status_warns_before_a_server_certificate_expires(
    tmp_path: Path, authority: Authority, days: int, warned: bool
) -> None:
    file = tmp_path / "nodes/1/pki/client.crt"
    file.parent.mkdir(parents=True)
    file.write_bytes(authority.issue(URI, server=True, validity=timedelta(days=days))[0])
    connection = SimpleNamespace(data_directory=tmp_path, client_ca_file=tmp_path / "absent")
    assert bool(read_files(connection).server_expiry) is warned
