"""Vault certificates on a real pool, as Azure clients see them, from request to purge (G1, G2, G8)."""

from __future__ import annotations

import base64
import signal
import subprocess
import uuid
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest
from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from hsm_pool.tools.chaos.moved_clock import MovedClock, moved_clock
from tests.support.rest_client import Reply, RestClient
from tests.support.running_pool import RunningPool, TestOfficer, until
from tests.support.vault_client import VaultClient, body_of

pytestmark = [pytest.mark.pool, pytest.mark.slow, pytest.mark.shared_pool("ceremonies", with_full=False)]

DAY_MS = 24 * 3600 * 1000
PKCS12, PEM = "application/x-pkcs12", "application/x-pem-file"
SELF = {"x509_props": {"subject": "CN=example.com, O=Example", "sans": {}}, "issuer": {"name": "Self"}}
SMALL = {"key_props": {"kty": "EC", "crv": "P-256"}}
"""A key that is fast to generate."""


@pytest.fixture
def clock(tmp_path_factory: pytest.TempPathFactory) -> Iterator[MovedClock]:
    with moved_clock(tmp_path_factory.mktemp("clock") / "moved") as moved:
        yield moved


@pytest.fixture
def pool_with_clock(
    clock: MovedClock, make_pool: Callable[..., RunningPool], officers: list[TestOfficer]
) -> Iterator[RunningPool]:
    del clock
    running = make_pool(attended=True)
    running.activate(officers, 2)
    yield running
    running.down()


@pytest.fixture
def call(pool: RunningPool) -> VaultClient:
    return owner_of_new_vault(pool)


def owner_of_new_vault(pool: RunningPool) -> VaultClient:
    """Create a vault and return its owner."""
    name = f"v{uuid.uuid4().hex[:20]}"
    owner = RestClient(pool, name="owner")
    with pool.client("administrator") as administrator:
        administrator.create_vault(name, administrators=[owner.principal])
    return VaultClient(owner, name)


def openssl(*arguments: str, stdin: bytes = b"") -> bytes:
    """Run openssl, the tool that users open such files with."""
    run = subprocess.run(["openssl", *arguments], input=stdin, capture_output=True, timeout=60, check=False)
    assert run.returncode == 0, run.stderr.decode()
    return run.stdout


def certificates_in(pem: bytes) -> list[x509.Certificate]:
    return x509.load_pem_x509_certificates(pem)


def inner_code(reply: Reply) -> tuple[int, str]:
    return reply.status, reply.value["error"].get("innererror", {}).get("code", "")


def statuses(call: VaultClient, name: str) -> list[int]:
    """Return the GET statuses of the certificate, key and secret, and of their deleted forms."""
    kinds = ("certificates", "keys", "secrets")
    return [call("GET", f"/{prefix}{kind}/{name}").status for prefix in ("", "deleted") for kind in kinds]


def versions(call: VaultClient, name: str, kind: str = "certificates") -> list[str]:
    listed = body_of(call("GET", f"/{kind}/{name}/versions"))["value"]
    return [(one.get("id") or one["kid"]).rpartition("/")[2] for one in listed]


@pytest.fixture(scope="module")
def external_ca(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """An external CA's key and certificate, as PEM and PFX files."""
    directory = tmp_path_factory.mktemp("external_ca")
    name = ("-subj", "/C=AU/ST=Some-State/O=Widgits, Inc./CN=ca", "-days", "60")
    key = ("-newkey", "rsa:2048", "-nodes", "-keyout", str(directory / "ca.key"))
    openssl("req", "-x509", *key, "-out", str(directory / "ca.crt"), *name)
    pair = ("-in", str(directory / "ca.crt"), "-inkey", str(directory / "ca.key"))
    openssl("pkcs12", "-export", *pair, "-out", str(directory / "ca.pfx"), "-passout", "pass:1234")
    return directory


def test_a_certificate_has_a_key_and_a_secret_of_the_same_name(call: VaultClient) -> None:
    """Fields and values match Microsoft's recordings; openssl opens the secret without a password."""
    begun = call("POST", "/certificates/Own/create", {"policy": SELF, "tags": {"a": "b"}})
    assert (begun.status, begun.headers["retry-after"], begun.value["status"]) == (202, "1", "inProgress")
    assert set(begun.value) == {
        "id",
        "issuer",
        "csr",
        "cancellation_requested",
        "status",
        "status_details",
        "request_id",
    }
    query = f"api-version=2026-04-01&request_id={begun.value['request_id']}"
    assert begun.headers["location"] == f"{begun.value['id']}?{query}"
    ended = call("GET", f"/certificates/own/pending?request_id={begun.value['request_id']}")
    assert (body_of(ended)["status"], ended.value["target"]) == (
        "completed",
        begun.value["id"].removesuffix("/pending"),
    )
    assert {"retry-after", "location"}.isdisjoint(ended.headers)
    bundle = body_of(call("GET", "/certificates/own/"))
    assert set(bundle) == {"id", "kid", "sid", "x5t", "cer", "attributes", "policy", "pending", "tags"}
    url, version = bundle["id"].split("/certificates/")[0], bundle["id"].rpartition("/")[2]
    assert (bundle["kid"], bundle["sid"]) == (f"{url}/keys/Own/{version}", f"{url}/secrets/Own/{version}")
    assert bundle["policy"]["x509_props"] == {
        "subject": "CN=example.com, O=Example",
        "sans": {},
        "ekus": ["1.3.6.1.5.5.7.3.1", "1.3.6.1.5.5.7.3.2"],
        "key_usage": ["digitalSignature", "keyEncipherment"],
        "validity_months": 12,
        "basic_constraints": {"ca": False},
    }
    secret = body_of(call("GET", "/secrets/own"))
    assert {name: secret[name] for name in ("contentType", "managed", "kid")} == {
        "contentType": PKCS12,
        "managed": True,
        "kid": bundle["kid"],
    }
    pfx = base64.b64decode(secret["value"])
    opened = openssl("pkcs12", "-legacy", "-passin", "pass:", "-nodes", stdin=pfx)
    (certificate,) = certificates_in(opened)
    assert certificate.public_bytes(Encoding.DER) == base64.b64decode(bundle["cer"])
    assert b"PRIVATE KEY" in opened
    as_pem = body_of(call("GET", f"/secrets/own?outContentType={PEM}"))
    assert (as_pem["contentType"], certificates_in(as_pem["value"].encode())) == (PEM, [certificate])
    assert call("GET", "/secrets/own?outContentType=text/plain").status == 400
    key = body_of(call("GET", "/keys/own"))
    assert (key["managed"], key["key"]["key_ops"]) == (True, ["sign", "verify", "wrapKey", "unwrapKey"])
    (item,) = body_of(call("GET", "/certificates"))["value"]
    assert set(item) == {"id", "x5t", "attributes", "subject", "tags"}
    assert set(item["attributes"]) == {"enabled", "nbf", "exp", "created", "updated"}


def test_a_certificates_key_and_secret_cannot_be_changed_directly(call: VaultClient) -> None:
    """They would no longer match their certificate; each operation is denied and changes nothing (G8)."""
    body_of(call("POST", "/certificates/whole/create", {"policy": SELF | SMALL}))

    def snapshot() -> list[Any]:
        paths = ("certificates/whole", "keys/whole", "secrets/whole", "keys/whole/rotationpolicy")
        listed = [versions(call, "whole", kind) for kind in ("certificates", "keys", "secrets")]
        return [*listed, *(body_of(call("GET", f"/{path}")) for path in paths)]

    before = snapshot()
    rotation = {"lifetimeActions": [{"trigger": {"timeAfterCreate": "P28D"}, "action": {"type": "rotate"}}]}
    requests: list[tuple[str, str, Any]] = [
        ("PUT", "/secrets/whole", {"value": "other"}),
        ("PATCH", "/secrets/whole", {"contentType": "text/plain"}),
        ("POST", "/secrets/whole/backup", None),
        ("DELETE", "/secrets/whole", None),
        ("POST", "/keys/whole/create", {"kty": "EC"}),
        ("PATCH", "/keys/whole", {"attributes": {"enabled": False}}),
        ("PUT", "/keys/whole/rotationpolicy", rotation),
        ("POST", "/keys/whole/rotate", None),
        ("POST", "/keys/whole/backup", None),
        ("DELETE", "/keys/whole", None),
    ]
    for method, path, body in requests:
        refused = call(method, path, body)
        assert (refused.status, refused.code) == (403, "Forbidden"), (method, path)
    assert snapshot() == before


def test_disabling_a_certificate_disables_its_key_and_secret(call: VaultClient) -> None:
    """This holds on every partition (G2), with Azure's error codes."""
    body_of(call("POST", "/certificates/off/create", {"policy": SELF | SMALL}))
    sign = {"alg": "ES256", "value": "A" * 43}
    body_of(call("POST", "/keys/off/sign", sign))
    body_of(call("PATCH", "/certificates/off", {"attributes": {"enabled": False}}))
    for partition in range(3):
        there = call.at(partition)
        assert inner_code(there("GET", "/secrets/off")) == (403, "SecretDisabled")
        assert inner_code(there("POST", "/keys/off/sign", sign)) == (403, "KeyDisabled")
        assert body_of(there("GET", "/certificates/off"))["attributes"]["enabled"] is False
    body_of(call("PATCH", "/certificates/off", {"attributes": {"enabled": True}}))
    body_of(call("POST", "/keys/off/sign", sign))


def test_a_certificate_from_an_external_ca_is_pending_until_merged(
    call: VaultClient, external_ca: Path
) -> None:
    """It is a disabled placeholder until the certificate that the CA issued for the CSR is merged."""
    policy = {"x509_props": {"subject": "CN=merged"}, "secret_props": {"contentType": PEM}}
    begun = body_of(
        call("POST", "/certificates/merged/create", {"policy": policy, "preserveCertOrder": True})
    )
    assert "Merge" in begun["status_details"]
    assert begun["preserveCertOrder"] is True
    shell = body_of(call("GET", "/certificates/merged"))
    assert {"kid", "sid", "x5t", "cer"}.isdisjoint(shell)
    assert shell["attributes"]["enabled"] is False
    assert statuses(call, "merged")[:3] == [200, 404, 404]
    for pending, found in (("false", False), ("true", True)):
        listed = body_of(call("GET", f"/certificates?includePending={pending}"))["value"]
        assert any(one["id"].endswith("/merged") for one in listed) is found
    again = call("POST", "/certificates/merged/create", {"policy": SELF})
    assert (again.status, again.code) == (409, "Forbidden")
    issuing = ("-CA", str(external_ca / "ca.crt"), "-CAkey", str(external_ca / "ca.key"), "-days", "30")
    request = base64.b64decode(begun["csr"])
    leaf = openssl("x509", "-req", "-inform", "DER", *issuing, stdin=request)
    chain = [
        openssl("x509", "-outform", "DER", stdin=pem) for pem in ((external_ca / "ca.crt").read_bytes(), leaf)
    ]
    x5c = [base64.b64encode(der).decode() for der in chain]
    other = call("POST", "/certificates/merged/pending/merge", {"x5c": x5c[:1]})
    assert (other.status, "does not match the public part" in other.value["error"]["message"]) == (400, True)
    merged = call("POST", "/certificates/merged/pending/merge", {"x5c": x5c})
    assert merged.status == 201
    assert (merged.value["id"], merged.value["cer"]) == (shell["id"], x5c[1])
    pem = body_of(call("GET", "/secrets/merged"))["value"].encode()
    assert certificates_in(pem) == [x509.load_der_x509_certificate(der) for der in chain], "in their order"
    late = call("POST", "/certificates/merged/pending/merge", {"x5c": x5c})
    assert (late.status, late.code) == (404, "PendingCertificateNotFound")


def test_a_certificate_request_can_be_cancelled(call: VaultClient) -> None:
    """The name is then free for a new request, and only the placeholder remains."""
    body_of(call("POST", "/certificates/back/create", {"policy": {"x509_props": {"subject": "CN=x"}}}))
    cancelled = body_of(call("PATCH", "/certificates/back/pending", {"cancellation_requested": True}))
    assert (cancelled["cancellation_requested"], cancelled["status"]) == (True, "cancelled")
    assert call("PATCH", "/certificates/back/pending", {"cancellation_requested": True}).status == 400
    assert body_of(call("DELETE", "/certificates/back/pending"))["request_id"] == cancelled["request_id"]
    gone = call("GET", "/certificates/back/pending")
    assert (gone.status, gone.code) == (404, "PendingCertificateNotFound")
    assert "pending" not in body_of(call("GET", "/certificates/back"))
    body_of(call("DELETE", "/certificates/back"))
    for pending, found in (("false", False), ("true", True)):
        listed = body_of(call("GET", f"/deletedcertificates?includePending={pending}"))["value"]
        assert any(one["id"].endswith("/back") for one in listed) is found
    body_of(call("POST", "/deletedcertificates/back/recover"))
    body_of(call("POST", "/certificates/back/create", {"policy": SELF | SMALL}))
    assert len(versions(call, "back")) == 1
    assert body_of(call("GET", "/certificates/back"))["attributes"]["enabled"] is True


def test_the_vaults_built_in_issuers(call: VaultClient) -> None:
    """Provider Test is a CA of the vault: its certificates have a chain and verify against it."""
    issuer = {"provider": "Test", "credentials": {"account_id": "me", "pwd": "hidden"}}
    assert "pwd" not in str(body_of(call("PUT", "/certificates/issuers/Ours", issuer)))
    roots = []
    for name, issuer_name in (("first", "ours"), ("second", "OURS")):
        policy = SELF | SMALL | {"issuer": {"name": issuer_name}}
        body_of(call("POST", f"/certificates/{name}/create", {"policy": policy}))
        pfx = base64.b64decode(body_of(call("GET", f"/secrets/{name}"))["value"])
        opened = openssl("pkcs12", "-legacy", "-passin", "pass:", "-nokeys", stdin=pfx)
        leaf, root = certificates_in(opened)
        leaf.verify_directly_issued_by(root)
        roots.append(root)
    assert roots[0] == roots[1]
    disabled = body_of(call("PATCH", "/certificates/issuers/ours", {"attributes": {"enabled": False}}))
    assert disabled["credentials"] == {"account_id": "me"}
    assert call("POST", "/certificates/first/create", {}).status == 400
    body_of(call("DELETE", "/certificates/issuers/ours"))
    for method in ("GET", "PATCH", "DELETE"):
        assert call(method, "/certificates/issuers/ours", {}).code == "CertificateIssuerNotFound"
    assert call("POST", "/certificates/first/create", {}).status == 400
    elsewhere = body_of(call("PUT", "/certificates/issuers/far", {"provider": "DigiCert"}))
    assert elsewhere["provider"] == "DigiCert"
    body_of(call("PUT", "/certificates/issuers/replaced", issuer))
    assert "credentials" not in body_of(call("PUT", "/certificates/issuers/replaced", {"provider": "Test"}))
    far = call("POST", "/certificates/far/create", {"policy": SELF | {"issuer": {"name": "far"}}})
    assert (far.status, "provider must be Test" in far.value["error"]["message"]) == (400, True)
    managed = {"certificateUsage": "Usage", "metadata": {"sans": {"dns_names": ["a.example"]}}}
    body_of(call("POST", "/certificates/managed/create", {"policy": {"platformManaged": managed}}))
    found = body_of(call("GET", "/certificates/managed"))
    assert (found["policy"]["issuer"], found["policy"]["platformManaged"]) == (
        {"name": "PlatformManaged"},
        managed,
    )


def test_certificates_are_imported_from_pfx_and_pem(call: VaultClient, external_ca: Path) -> None:
    """The PFX password is not retained; the policy reflects the contents of the certificate."""
    pfx = base64.b64encode((external_ca / "ca.pfx").read_bytes()).decode()
    wrong = call("POST", "/certificates/imported/import", {"value": pfx, "pwd": "12345"})
    assert (wrong.status, wrong.code) == (400, "BadParameter")
    found = body_of(call("POST", "/certificates/imported/import", {"value": pfx, "pwd": "1234"}))
    assert "pending" not in found
    props = found["policy"]["x509_props"]
    assert (props["subject"], props["basic_constraints"], props["validity_months"]) == (
        'CN=ca, O="Widgits, Inc.", S=Some-State, C=AU',
        {"ca": True},
        2,
    )
    assert found["policy"]["issuer"] == {"name": "Unknown"}
    secret = base64.b64decode(body_of(call("GET", "/secrets/imported"))["value"])
    openssl("pkcs12", "-legacy", "-passin", "pass:", "-nodes", stdin=secret)
    pem = (external_ca / "ca.key").read_text() + (external_ca / "ca.crt").read_text()
    second = body_of(call("POST", "/certificates/imported/import", {"value": pem}))
    assert (second["cer"], second["policy"]["secret_props"]) == (found["cer"], {"contentType": PEM})
    shown = body_of(call("GET", "/secrets/imported"))
    assert (shown["contentType"], shown["previousVersion"]) == (PEM, found["id"].rpartition("/")[2])
    assert call("GET", f"/secrets/imported?outContentType={PKCS12}").status == 400
    without_key = (external_ca / "ca.crt").read_text()
    assert call("POST", "/certificates/other/import", {"value": without_key}).status == 400


def test_a_policy_update_applies_to_the_next_version(call: VaultClient) -> None:
    """The next version needs no policy of its own; it gets a new key unless the policy reuses it."""
    body_of(call("POST", "/certificates/next/create", {"policy": SELF | SMALL}))
    first = body_of(call("GET", "/certificates/next"))
    new = {"x509_props": {"subject": "CN=new"}, "key_props": {"reuse_key": True}}
    assert body_of(call("PATCH", "/certificates/next/policy", new))["key_props"]["crv"] == "P-256"
    assert body_of(call("GET", "/certificates/next"))["cer"] == first["cer"]
    body_of(call("POST", "/certificates/next/create", {}))
    second = body_of(call("GET", "/certificates/next"))
    old, renewed = (x509.load_der_x509_certificate(base64.b64decode(one["cer"])) for one in (first, second))
    assert (renewed.subject.rfc4514_string(), renewed.public_key()) == ("CN=new", old.public_key())
    assert versions(call, "next") == versions(call, "next", "keys") == versions(call, "next", "secrets")


def test_certificate_key_and_secret_are_deleted_and_restored_together(call: VaultClient) -> None:
    """Deleted, recovered, purged and restored as one, with every attribute (G1)."""
    body_of(call("POST", "/certificates/three/create", {"policy": SELF | SMALL, "tags": {"a": "b"}}))
    body_of(call("POST", "/certificates/three/create", {}))
    before = body_of(call("GET", "/certificates/three"))
    value = body_of(call("GET", "/secrets/three"))
    backup = body_of(call("POST", "/certificates/three/backup"))["value"]
    assert call("POST", "/certificates/restore", {"value": backup}).code == "Conflict"
    deleted = body_of(call("DELETE", "/certificates/three"))
    assert {**before, **deleted} == deleted
    assert statuses(call, "three") == [404] * 3 + [200] * 3
    for kind in ("keys", "secrets"):
        listed = body_of(call("GET", f"/deleted{kind}"))["value"]
        assert not any("three" in str(one) for one in listed), "they stand for their certificate"
        assert body_of(call("GET", f"/deleted{kind}/three"))["managed"] is True
    for method, path, body in (
        ("POST", "/certificates/three/create", {"policy": SELF}),
        ("PUT", "/secrets/three", {"value": "other"}),
        ("POST", "/keys/three/create", {"kty": "EC"}),
        ("POST", "/certificates/restore", {"value": backup}),
    ):
        assert inner_code(call(method, path, body)) == (409, "ObjectIsDeletedButRecoverable")
    assert call("DELETE", "/deletedkeys/three").status == 403
    assert body_of(call("POST", "/deletedcertificates/three/recover")) == before
    assert statuses(call, "three") == [200] * 3 + [404] * 3
    body_of(call("DELETE", "/certificates/three"))
    assert call("DELETE", "/deletedcertificates/three").status == 204
    assert statuses(call, "three") == [404] * 6
    again = body_of(call("POST", "/certificates/restore", {"value": backup}))
    assert {"pending": before["pending"], **again} == before
    assert body_of(call("GET", "/secrets/three")) == value
    assert len(versions(call, "three")) == 2


def test_a_taken_or_invalid_certificate_name_is_rejected(call: VaultClient) -> None:
    """The name of an ordinary key or secret conflicts in any letter case; invalid names are rejected."""
    body_of(call("PUT", "/secrets/Taken-Secret", {"value": "x"}))
    body_of(call("POST", "/keys/taken-key/create", {"kty": "EC"}))
    for name in ("taken-secret", "Taken-Key"):
        refused = call("POST", f"/certificates/{name}/create", {"policy": SELF | SMALL})
        assert (refused.status, refused.code) == (409, "Conflict")
    refused = call("POST", "/certificates/no_name/create", {"policy": SELF})
    assert "invalid name" in refused.value["error"]["message"]
    assert body_of(call("GET", "/secrets/taken-secret"))["value"] == "x"


def test_contacts(call: VaultClient) -> None:
    assert call("GET", "/certificates/contacts").code == "ContactsNotFound"
    people = {"contacts": [{"email": "a@example.com", "name": "A"}]}
    assert body_of(call("PUT", "/certificates/contacts", people))["contacts"] == people["contacts"]
    assert body_of(call("DELETE", "/certificates/contacts"))["contacts"] == people["contacts"]
    assert call("GET", "/certificates/contacts").status == 404


@pytest.mark.full
@pytest.mark.pool(own=True)
def test_due_certificates_are_renewed_exactly_once_despite_a_kill(
    pool_with_clock: RunningPool, clock: MovedClock
) -> None:
    """G1: the partition that renews is killed in the middle; each certificate has one successor, not two."""
    pool, call = pool_with_clock, owner_of_new_vault(pool_with_clock)
    actions = [{"trigger": {"days_before_expiry": 30}, "action": {"action_type": "AutoRenew"}}]
    names = [f"due-{number}" for number in range(24)]
    for name in names:
        wanted = {"policy": SELF | SMALL | {"lifetime_actions": actions}, "tags": {"of": name}}
        body_of(call("POST", f"/certificates/{name}/create", wanted))
    other = call.at(1)
    clock.move(340 * DAY_MS)
    until(lambda: any(len(versions(other, name)) == 2 for name in names), 60, "one is renewed")
    pool.send_signal(0, "partition", signal.SIGKILL)
    until(lambda: all(len(versions(other, name)) >= 2 for name in names), 120, "all are renewed")
    pool.await_states(["SERVING"] * 3)
    body_of(other("POST", "/certificates/after/create", {"policy": SELF | SMALL}))
    for partition in range(3):
        there = call.at(partition)
        for name in names:
            found = versions(there, name)
            assert len(found) == 2, name
            assert found == versions(there, name, "keys") == versions(there, name, "secrets")
    renewed = body_of(call("GET", f"/certificates/{names[0]}"))
    assert (renewed["tags"], renewed["attributes"]["enabled"]) == ({"of": names[0]}, True)
