"""Secure key release on a real pool, with the development profile's attestation authority (G2, G3)."""

from __future__ import annotations

import asyncio
import base64
import hashlib
import json
from collections.abc import Callable, Iterator
from datetime import UTC, datetime
from pathlib import Path
from typing import Any

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, padding, rsa, utils
from cryptography.x509.verification import PolicyBuilder, Store

from hsm_pool.client import calls, tokens
from hsm_pool.client.aio import AsyncPool
from hsm_pool.client.pool import Pool
from hsm_pool.common.keys import algorithms
from hsm_pool.errors import (
    DecryptionFailed,
    KeyNotUsable,
    KeyReleaseRefused,
    LimitExceeded,
    OperationNotPermitted,
    ReleasePolicyImmutable,
)
from hsm_pool.partition.audit import query
from hsm_pool.partition.core.model import KeyOperation
from mhsm.keys.v1 import keys_pb2
from security_domain.encoding import decode, encode
from tests.support.released_keys import unwrap_released_key
from tests.support.rest_client import RestClient
from tests.support.running_pool import SECONDS_MIN, RunningPool, mhsm

pytestmark = [pytest.mark.pool, pytest.mark.slow, pytest.mark.shared_pool("access")]

ENVIRONMENT = rsa.generate_private_key(65_537, 2048)
KEYS_MAX = 3
SECRET = bytes(range(100, 132))
EXPORTABLE = keys_pb2.KeyAttributes(exportable=True)
CLAIMS = {"sdk-test": True, "x-ms": {"svn": 3}}


def policy(pool: RunningPool, claim: str = "sdk-test", value: Any = True) -> bytes:
    authority = tokens.development_authority(pool.connection)
    conditions = [{"claim": claim, "equals": value}]
    return json.dumps({"version": "1.0.0", "anyOf": [{"authority": authority, "anyOf": conditions}]}).encode()


def attestation(pool: RunningPool, **claims: Any) -> str:
    numbers = ENVIRONMENT.public_key().public_numbers()
    key = {
        "kty": "RSA",
        "kid": "environment",
        "key_ops": ["encrypt"],
        "n": encode(numbers.n.to_bytes(256, "big")),
        "e": "AQAB",
    }
    issued = tokens.development_attestation(pool.connection, {**CLAIMS, **claims}, [key])
    return str(issued["attestation_token"])


def payload_of(pool: RunningPool, jws: str) -> dict[str, Any]:
    """Return the payload of a release, after verifying its signature and its chain to the owner root."""
    header, payload, signature = jws.split(".")
    named = json.loads(decode(header))
    leaf, root = (x509.load_der_x509_certificate(base64.b64decode(entry)) for entry in named["x5c"])
    pinned = x509.load_pem_x509_certificate((pool.directory / "pki/owner-root.crt").read_bytes())
    assert (named["alg"], root) == ("ES256", pinned)
    leaf.verify_directly_issued_by(pinned)
    data, public = decode(signature), leaf.public_key()
    assert isinstance(public, ec.EllipticCurvePublicKey)
    r, s = int.from_bytes(data[:32], "big"), int.from_bytes(data[32:], "big")
    digest = hashlib.sha256(f"{header}.{payload}".encode()).digest()
    public.verify(utils.encode_dss_signature(r, s), digest, ec.ECDSA(utils.Prehashed(hashes.SHA256())))
    response: dict[str, Any] = json.loads(decode(payload))
    return response


def material_of(response: dict[str, Any]) -> bytes:
    key_hsm = json.loads(decode(response["response"]["key"]["key"]["key_hsm"]))
    assert set(key_hsm) == {"ciphertext", "header", "schema_version"}
    assert key_hsm["header"] == {"alg": "dir", "enc": response["request"]["enc"], "kid": "environment"}
    return unwrap_released_key(key_hsm["header"]["enc"], ENVIRONMENT, decode(key_hsm["ciphertext"]))


def records_of(pool: RunningPool) -> Iterator[dict[str, Any]]:
    """Yield the audit records of all partitions."""
    for index in range(3):
        for _, data in query.records_from(pool.directory / f"nodes/{index}/audit", 0):
            yield json.loads(data)


def test_every_partition_releases_the_same_key_to_the_attested_environment(pool: RunningPool) -> None:
    """G3: with every wrapping algorithm, the material is only released under the environment's key."""
    with pool.client() as client:
        imported = client.import_key(
            "released",
            key_bytes=SECRET,
            key_attributes=EXPORTABLE,
            release_policy=calls.release_policy(policy(pool)),
        )
    assert imported.attributes.exportable
    assert imported.release_policy.data == policy(pool)
    token = attestation(pool)
    for index, algorithm in enumerate(("", "RSA_AES_KEY_WRAP_256", "RSA_AES_KEY_WRAP_384")):
        with pool.client(partition=index) as client:
            jws = client.release_key("keys/released", token, algorithm, nonce=f"nonce {index}")
        response = payload_of(pool, jws)
        assert SECRET not in jws.encode()
        assert encode(SECRET) not in jws
        assert response["request"] == {
            "api-version": "mhsm.keys.v1",
            "enc": algorithm or "CKM_RSA_AES_KEY_WRAP",
            "kid": imported.name,
            "nonce": f"nonce {index}",
        }
        key = response["response"]["key"]
        assert set(key) == {"attributes", "key", "release_policy"}
        assert key["attributes"]["exportable"] is True
        assert (key["key"]["kty"], key["key"]["kid"]) == ("oct", imported.name)
        assert decode(key["release_policy"]["data"]) == policy(pool)
        assert material_of(response) == SECRET


@pytest.mark.parametrize(
    "kind",
    [
        {"key_type": keys_pb2.KEY_TYPE_RSA, "size_bits": 2048},
        {"key_type": keys_pb2.KEY_TYPE_EC, "curve": keys_pb2.CURVE_P521},
    ],
    ids=["RSA", "EC"],
)
def test_a_generated_key_is_released_with_its_private_and_public_parts(
    pool: RunningPool, kind: dict[str, Any]
) -> None:
    key_id = f"made-{kind['key_type']}"
    with pool.client() as client:
        created = client.create_key(
            key_id,
            **kind,
            key_attributes=EXPORTABLE,
            release_policy=calls.release_policy(policy(pool)),
        )
        client.update_key(f"keys/{key_id}", key_attributes=calls.attributes(enabled=False))
        with pytest.raises(KeyNotUsable):
            client.release_key(created.name, attestation(pool))
        out_of_date = calls.attributes(enabled=True, expires=datetime(2020, 1, 1, tzinfo=UTC))
        client.update_key(f"keys/{key_id}", key_attributes=out_of_date)
        response = payload_of(pool, client.release_key(created.name, attestation(pool)))
    private = serialization.load_der_private_key(material_of(response), None)
    public = private.public_key().public_bytes(
        serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo
    )
    assert public == created.public_key_der, "out of date, and released all the same"
    assert "d" not in response["response"]["key"]["key"]


def test_a_release_over_rest_is_signed_for_the_host_name(pool: RunningPool) -> None:
    """Microsoft's sidecar verifies the signer like a TLS server, and requires an RSA key."""
    with pool.client() as client:
        release_policy = calls.release_policy(policy(pool))
        client.import_key("rest", key_bytes=SECRET, key_attributes=EXPORTABLE, release_policy=release_policy)
    rest = RestClient(pool, name="development")
    jws = rest.call("POST", "/keys/rest/release", {"target": attestation(pool)}).value["value"]
    header, payload, signature = jws.split(".")
    fields = json.loads(decode(header))
    leaf, root = (x509.load_der_x509_certificate(base64.b64decode(entry)) for entry in fields["x5c"])
    trusted = x509.load_pem_x509_certificate((pool.directory / "pki/cloud-ca.crt").read_bytes())
    assert (fields["alg"], root) == ("RS256", trusted)
    for host in ("mhsm.managedhsm.azure.net", "shop.vault.azure.net"):
        PolicyBuilder().store(Store([trusted])).build_server_verifier(x509.DNSName(host)).verify(leaf, [])
    public = leaf.public_key()
    assert isinstance(public, rsa.RSAPublicKey)
    public.verify(decode(signature), f"{header}.{payload}".encode(), padding.PKCS1v15(), hashes.SHA256())
    assert material_of(json.loads(decode(payload))) == SECRET
    signer, tls = (
        (pool.directory / "nodes/0/pki" / name).stat() for name in ("cloud-release.pem", "cloud.pem")
    )
    assert (signer.st_uid, signer.st_mode) == (tls.st_uid, tls.st_mode)


def refused(client: Pool, name: str, token: str) -> tuple[str, str]:
    with pytest.raises(KeyReleaseRefused) as raised:
        client.release_key(name, token)
    return raised.value.message, str(raised.value.metadata)


def test_an_invalid_or_untrusted_attestation_gets_one_uniform_error(pool: RunningPool) -> None:
    """G8: a bad signature and an unknown authority get the same error. Only an unmet claim is named."""
    release_policy = calls.release_policy(policy(pool, "x-ms.svn", 3))
    with pool.client() as client:
        client.import_key(
            "guarded", key_bytes=SECRET, key_attributes=EXPORTABLE, release_policy=release_policy
        )
        good = attestation(pool)
        header, payload, signature = good.split(".")
        raised = encode(json.dumps({**json.loads(decode(payload)), "x-ms": {"svn": 4}}).encode())
        bearer = tokens.development_token(pool.connection, "alice")["access_token"]
        seen = {
            refused(client, "keys/guarded", token)
            for token in (
                f"{header}.{raised}.{signature}",
                f"{header}.{payload}.{signature[:-4]}AAAA",
                bearer,
                "",
            )
        }
        assert len(seen) == 1
        for svn in (2, "3"):
            assert (
                '"x-ms.svn"'
                in refused(client, "keys/guarded", attestation(pool, **{"x-ms": {"svn": svn}}))[0]
            )
        assert material_of(payload_of(pool, client.release_key("keys/guarded", good))) == SECRET
        elsewhere = json.loads(policy(pool))
        elsewhere["anyOf"][0]["authority"] = "https://another.example"
        client.update_key("keys/guarded", release_policy=calls.release_policy(json.dumps(elsewhere).encode()))
        assert {refused(client, "keys/guarded", good)} == seen, "an unknown authority is not trusted"


def test_a_changed_policy_holds_on_every_partition_at_once(pool: RunningPool) -> None:
    """G2: no partition releases under a replaced policy, and an immutable policy cannot be changed."""
    with pool.client() as client:
        client.import_key(
            "strict",
            key_bytes=SECRET,
            key_attributes=EXPORTABLE,
            release_policy=calls.release_policy(policy(pool)),
        )
        token = attestation(pool)
        client.release_key("keys/strict", token)
        other = policy(pool, "sdk-test", False)
        client.update_key("keys/strict", release_policy=calls.release_policy(other, immutable=True))
        for index in range(3):
            with pool.client(partition=index) as pinned:
                refused(pinned, "keys/strict", token)
        with pytest.raises(ReleasePolicyImmutable):
            client.update_key("keys/strict", release_policy=calls.release_policy(policy(pool)))
        client.create_key("kept", key_type=keys_pb2.KEY_TYPE_OCT, size_bits=256)
        with pytest.raises(OperationNotPermitted):
            client.release_key("keys/kept", token)


def test_the_asyncio_client_releases_a_key_and_the_release_is_audited(pool: RunningPool) -> None:
    """G7: the operation, key, version and algorithm are audited, and so is a denial."""
    with pool.client() as client:
        created = client.import_key(
            "logged",
            key_bytes=SECRET,
            key_attributes=EXPORTABLE,
            release_policy=calls.release_policy(policy(pool)),
        )

    async def release() -> str:
        async with AsyncPool(pool.connection, timeout_seconds=SECONDS_MIN) as client:
            jws = await client.release_key("keys/logged", attestation(pool), "RSA_AES_KEY_WRAP_256")
            with pytest.raises(KeyReleaseRefused):
                await client.release_key("keys/logged", "no token")
            return jws

    assert material_of(payload_of(pool, asyncio.run(release()))) == SECRET
    # A slow call is also sent to another partition, so each record may appear twice.
    found = [
        (entry.get("resultDescription"), entry["properties"])
        for entry in records_of(pool)
        if entry["operationName"] == "KeyRelease" and entry["properties"].get("keyName") == "logged"
    ]
    assert "KEY_RELEASE_REFUSED" in [reason for reason, _ in found]
    done = {(noted["keyVersion"], noted["algorithm"]) for reason, noted in found if not reason}
    assert done == {(created.name.rpartition("/")[2], "RSA_AES_KEY_WRAP_256")}


def test_the_cli_creates_a_release_policy_and_releases_a_key(pool: RunningPool, tmp_path: Path) -> None:
    """The flow in docs/guides/keys/key-release.md and its errors (G8: no partial output)."""
    data = ("--data-dir", str(pool.directory), "--json")
    (tmp_path / "environment.pub").write_bytes(
        ENVIRONMENT.public_key().public_bytes(
            serialization.Encoding.PEM, serialization.PublicFormat.SubjectPublicKeyInfo
        )
    )
    (tmp_path / "secret").write_bytes(SECRET)

    def run(*arguments: str, check: bool = True) -> tuple[int, dict[str, Any]]:
        done = mhsm(*arguments, *data, cwd=tmp_path, check=check)
        return done.returncode, json.loads(done.stdout) if done.returncode == 0 else {}

    run("key", "new-release-policy", "--claim", "tee=good", "--claim", "a.b=1", "--output", "policy.json")
    failed, _ = run("key", "create", "cli", "--type", "RSA", "--exportable", check=False)
    assert failed == 1
    _, created = run(
        *("key", "import", "cli", "--file", "secret", "--exportable", "--release-policy", "policy.json")
    )
    assert created["key"]["attributes"]["exportable"] is True
    token = ("key", "attestation-token", "--public-key", "environment.pub")
    run(*token, "--claim", "tee=good", "--claim", "a.b=1", "--output", "good.jwt")
    run(*token, "--claim", "tee=good", "--claim", "a.b=2", "--output", "bad.jwt")
    release = ("key", "release", "cli", "--output", "released.jws")
    failed, _ = run(*release, "--attestation-token", "bad.jwt", check=False)
    assert failed == 1
    assert not (tmp_path / "released.jws").exists()
    run(*release, "--attestation-token", "good.jwt")
    assert material_of(payload_of(pool, (tmp_path / "released.jws").read_text())) == SECRET
    failed, _ = run(*release, "--attestation-token", "good.jwt", check=False)
    assert failed == 1, "a file is never overwritten"
    fixing = ("key", "update", "cli", "--release-policy", "policy.json", "--immutable")
    _, changed = run(*fixing)
    assert changed["key"]["releasePolicy"]["immutable"] is True


# -- secure wrap --------------------------------------------------------------------------------

SECURE: dict[str, Any] = {
    "key_operations": [
        keys_pb2.KEY_OPERATION_SECURE_WRAP_KEY,
        keys_pb2.KEY_OPERATION_SECURE_UNWRAP_KEY,
    ]
}


def unwrapped(jws_payload: dict[str, Any], name: str, algorithm: str, wrapped: bytes) -> bytes:
    """Return the key of a secure unwrap, after checking the request that the response echoes."""
    request = {"alg": algorithm, "api-version": "mhsm.keys.v1", "kid": name, "value": encode(wrapped)}
    assert jws_payload["request"] == request
    key_hsm = json.loads(decode(jws_payload["response"]["key_hsm"]))
    assert key_hsm["header"] == {"alg": "dir", "enc": "RSA_AES_KEY_WRAP_256", "kid": "environment"}
    return unwrap_released_key("RSA_AES_KEY_WRAP_256", ENVIRONMENT, decode(key_hsm["ciphertext"]))


@pytest.mark.parametrize(
    "kind",
    [
        {"key_type": keys_pb2.KEY_TYPE_RSA, "size_bits": 2048},
        *({"key_type": keys_pb2.KEY_TYPE_OCT, "size_bits": size_bits} for size_bits in (128, 192, 256)),
    ],
    ids=["RSA", "oct-128", "oct-192", "oct-256"],
)
def test_a_key_wrapped_on_one_partition_is_unwrapped_on_another_for_the_environment(
    pool: RunningPool, kind: dict[str, Any]
) -> None:
    """G3: with every suitable algorithm, the key is new each time and plaintext only in the environment."""
    key_id = f"wrapping-{kind['key_type']}-{kind['size_bits']}"
    with pool.client() as client:
        created = client.create_key(
            key_id, **kind, **SECURE, release_policy=calls.release_policy(policy(pool))
        )
    assert not created.attributes.exportable
    fitting = [
        name
        for name in algorithms.names(KeyOperation.SECURE_WRAP_KEY)
        if algorithms.named(name).key_type == kind["key_type"]
        and algorithms.named(name).size_bits in {0, kind["size_bits"]}
    ]
    assert len(fitting) == (1 if kind["key_type"] == keys_pb2.KEY_TYPE_RSA else 4)
    token, seen = attestation(pool), set()
    for number, algorithm in enumerate(fitting * 2):
        with pool.client(partition=number % 3) as client:
            wrapped = client.secure_wrap_key(f"keys/{key_id}", algorithm)
        with pool.client(partition=(number + 1) % 3) as client:
            jws = client.secure_unwrap_key(created.name, algorithm, wrapped, token)
        key = unwrapped(payload_of(pool, jws), created.name, algorithm, wrapped)
        assert len(key) == 32
        seen.add(key)
    assert len(seen) == 2 * len(fitting)


def test_a_secure_unwrap_requires_a_token_that_meets_the_policy(pool: RunningPool) -> None:
    """G3, G8: other callers learn nothing, and no other operation of the key reveals the wrapped key."""
    with pool.client() as client:
        release_policy = calls.release_policy(policy(pool, "x-ms.svn", 3))
        created = client.create_key(
            "wrapping",
            key_type=keys_pb2.KEY_TYPE_OCT,
            size_bits=256,
            **SECURE,
            release_policy=release_policy,
        )
        wrapped = client.secure_wrap_key(created.name, "A256KW")
        bad = attestation(pool, **{"x-ms": {"svn": 2}})
        seen = set()
        for token, data in ((bad, wrapped), (bad, b"no wrapped key"), (bad, b"")):
            with pytest.raises(KeyReleaseRefused) as failed:
                client.secure_unwrap_key(created.name, "A256KW", data, token)
            seen.add((failed.value.message, str(failed.value.metadata)))
        assert len(seen) == 1
        with pytest.raises(KeyReleaseRefused):
            client.secure_unwrap_key(created.name, "A256KW", wrapped, "")
        good = attestation(pool)
        for data in (wrapped[:-1] + bytes([wrapped[-1] ^ 1]), wrapped[:-8], b"", bytes(70_000)):
            with pytest.raises(DecryptionFailed):
                client.secure_unwrap_key(created.name, "A256KW", data, good)
        for attempt in (
            lambda: client.unwrap_key(created.name, "A256KW", wrapped),
            lambda: client.wrap_key(created.name, "A256KW", bytes(32)),
            lambda: client.encrypt(created.name, "A256GCM", b""),
            lambda: client.release_key(created.name, good),
        ):
            with pytest.raises(OperationNotPermitted):
                attempt()
        client.update_key(created.name, key_attributes=calls.attributes(enabled=False))
        with pytest.raises(KeyNotUsable):
            client.secure_unwrap_key(created.name, "A256KW", wrapped, good)
        out_of_date = calls.attributes(enabled=True, expires=datetime(2020, 1, 1, tzinfo=UTC))
        client.update_key(created.name, key_attributes=out_of_date)
        jws = client.secure_unwrap_key(created.name, "A256KW", wrapped, good)
        assert len(unwrapped(payload_of(pool, jws), created.name, "A256KW", wrapped)) == 32


def test_the_secure_wrap_commands_work_and_are_audited(pool: RunningPool, tmp_path: Path) -> None:
    """The flow in docs/guides/keys/key-release.md; the name, version and algorithm are audited (G7)."""
    data = ("--data-dir", str(pool.directory), "--json")
    (tmp_path / "policy.json").write_bytes(policy(pool))
    (tmp_path / "environment.jwt").write_text(attestation(pool))

    def run(*arguments: str) -> dict[str, Any]:
        found: dict[str, Any] = json.loads(mhsm(*arguments, *data, cwd=tmp_path).stdout)
        return found

    operations = ("--operation", "secureWrapKey", "--operation", "secureUnwrapKey")
    created = run(
        *("key", "create", "securely", "--type", "oct", "--size", "256", *operations),
        *("--release-policy", "policy.json"),
    )
    name = created["key"]["name"]
    algorithm = ("--algorithm", "A256KWPAD")
    run("key", "secure-wrap", "securely", *algorithm, "--output", "wrapped")
    run(
        *("key", "secure-unwrap", "securely", *algorithm, "--file", "wrapped"),
        *("--attestation-token", "environment.jwt", "--output", "answer.jws"),
    )
    wrapped = (tmp_path / "wrapped").read_bytes()
    response = payload_of(pool, (tmp_path / "answer.jws").read_text())
    assert len(unwrapped(response, name, "A256KWPAD", wrapped)) == 32
    noted = {
        (entry["operationName"], entry["properties"].get("keyVersion"), entry["properties"].get("algorithm"))
        for entry in records_of(pool)
        if entry["properties"].get("keyName") == "securely"
    }
    version = name.rpartition("/")[2]
    assert {
        ("SecureWrapKey", version, "A256KWPAD"),
        ("SecureUnwrapKey", version, "A256KWPAD"),
    } <= noted


@pytest.mark.full
def test_the_configured_key_and_version_limits_are_enforced(make_pool: Callable[..., RunningPool]) -> None:
    """``mhsm up --keys-max --versions-per-key-max`` hold on every partition; soft-deleted keys count."""
    limits = ("--keys-max", str(KEYS_MAX), "--versions-per-key-max", "2")
    pool = make_pool(attended=False, options=("--activate", *limits))
    kind: dict[str, Any] = {"key_type": keys_pb2.KEY_TYPE_OCT, "size_bits": 128}
    with pool.client() as client:
        for _ in range(2):
            client.create_key("full", **kind)
        for number in range(KEYS_MAX - len(list(client.list_keys()))):
            client.create_key(f"more-{number}", **kind)
        client.delete_key("keys/full")
    for index in range(3):
        with pool.client(partition=index) as client:
            with pytest.raises(LimitExceeded):
                client.create_key("too-many", **kind)
            client.recover_deleted_key("keys/full")
            with pytest.raises(LimitExceeded):
                client.create_key("full", **kind)
            client.delete_key("keys/full")
