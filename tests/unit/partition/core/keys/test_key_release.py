"""G3, G8: which keys are released, to whom and in which form. All attestation errors are identical."""

from __future__ import annotations

import base64
import hashlib
import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, utils
from joserfc.jwk import ECKey, RSAKey

from hsm_pool import errors, limits
from hsm_pool.cloud.process.server import Issuer
from hsm_pool.common.azure.development_authority import ISSUER_PATH
from hsm_pool.common.secret import SecretBytes
from hsm_pool.common.settings import AttestationAuthority, TokenIssuerSettings
from hsm_pool.partition.core.commands import RotateKey, UpdateRotationPolicy
from hsm_pool.partition.core.keys import key_release
from hsm_pool.partition.core.model import Curve, KeyReleasePolicy, KeyType, RotationPolicy, SealedMaterial
from hsm_pool.partition.crypto import key_transport
from hsm_pool.partition.store import codec
from hsm_pool.partition.tokens.attestation import AttestationVerifier
from security_domain.encoding import decode, encode
from tests.support.attested import TestPool
from tests.support.core_commands import create, oid, run, update_command
from tests.support.released_keys import (
    AUTHORITY,
    ENVIRONMENT,
    HASHES,
    JWK,
    NOW,
    SIGNER,
    newest,
    policy,
    token,
    unwrap_released_key,
)
from tests.support.states import MutableState
from tests.unit.node.provisioning.sample_settings import IDENTITY

# -- the core: release policies of key versions -----------------------------------------------


def test_an_exportable_key_has_a_policy_and_no_other_has_one() -> None:
    state = MutableState()
    for refused in (
        {"exportable": True},
        {"release_policy": policy()},
        {"exportable": True, "release_policy": KeyReleasePolicy(b"{}")},
        {
            "exportable": True,
            "release_policy": policy(),
            "key_type": KeyType.AKP,
            "curve": Curve.NONE,
            "size_bits": 10_496,
        },
        {
            "exportable": True,
            "release_policy": KeyReleasePolicy(b" " * (limits.RELEASE_POLICY_BYTES_MAX + 1)),
        },
    ):
        with pytest.raises(errors.InvalidField):
            run(state, create("a", 1, **refused))
        assert state.names() == []
    run(state, create("a", 1, exportable=True, release_policy=policy()))
    assert key_release.check_exportable(newest(state)) == policy()
    run(state, create("b", 1))
    with pytest.raises(errors.OperationNotPermitted):
        key_release.check_exportable(newest(state, "b"))


def test_a_policy_is_replaced_until_it_is_immutable() -> None:
    """G8: after that nothing changes it, not even an update of another attribute."""
    state = MutableState()
    run(state, create("a", 1, exportable=True, release_policy=policy()))
    run(state, update_command(2, oid("a"), release_policy=policy(value="better")))
    assert newest(state).key.release_policy == policy(value="better")
    with pytest.raises(errors.InvalidField):
        run(state, update_command(2, oid("a"), release_policy=KeyReleasePolicy(b"[]")))
    fixed = policy(value="better", immutable=True)
    run(state, update_command(3, oid("a"), release_policy=fixed))
    for other in (policy(), policy(value="better"), policy(immutable=True)):
        with pytest.raises(errors.ReleasePolicyImmutable):
            run(state, update_command(4, oid("a"), release_policy=other))
    run(state, update_command(5, oid("a"), enabled=False, release_policy=fixed))
    assert newest(state).key.release_policy == fixed
    run(state, create("b", 1))
    with pytest.raises(errors.InvalidField):
        run(state, update_command(6, oid("b"), release_policy=policy()))


def test_an_expired_version_is_still_released_and_a_disabled_one_is_not() -> None:
    """As in Azure, decrypt, release, unwrap and verify are exempt from the validity period only."""
    state = MutableState()
    run(state, create("a", 1, exportable=True, release_policy=policy(), expires_ms=2))
    assert key_release.check_exportable(newest(state)) == policy()
    run(state, update_command(2, oid("a"), enabled=False))
    with pytest.raises(errors.KeyNotUsable):
        key_release.check_exportable(newest(state))


def test_a_rotated_key_keeps_exportable_and_policy_and_the_store_keeps_them() -> None:
    state = MutableState()
    run(state, create("a", 1, exportable=True, release_policy=policy(immutable=True)))
    run(state, UpdateRotationPolicy(2, oid("a"), RotationPolicy(time_after_create="P90D")))
    material = SealedMaterial(1, b"m" * 12, b"d" * 32)
    run(state, RotateKey(3, oid("a"), f"{2:032x}", KeyType.EC, Curve.P256, 256, b"other", material))
    rotated = newest(state)
    assert rotated.key.exportable
    assert rotated.key.release_policy == policy(immutable=True)
    assert codec.decode(*codec.encode(rotated)) == rotated


def test_the_policy_decides_who_gets_the_key() -> None:
    key_release.check_target(policy(), AUTHORITY, {"tee": "good"})
    for authority, claims in (
        (AUTHORITY, {"tee": "bad"}),
        (AUTHORITY, {}),
        (AUTHORITY, {"tee": ["good"]}),
        (AUTHORITY + "/other", {"tee": "good"}),
    ):
        with pytest.raises(errors.KeyReleaseRefused):
            key_release.check_target(policy(), authority, claims)


# -- the attestation token ---------------------------------------------------------------------


@pytest.fixture
def verifier(tmp_path: Path) -> AttestationVerifier:
    (tmp_path / "keys.json").write_text(json.dumps({"keys": [SIGNER.as_dict(private=False)]}))
    authority = AttestationAuthority(AUTHORITY, str(tmp_path / "keys.json"), "")
    return AttestationVerifier([authority], lambda: NOW)


def with_keys(*keys: Any) -> dict[str, Any]:
    return {"x-ms-runtime": {"keys": list(keys)}}


@pytest.mark.parametrize(
    "key",
    [
        JWK,
        {**JWK, "use": None, "key_use": "enc"},
        {**JWK, "use": None, "key_ops": ["encrypt"]},
    ],
    ids=["use", "key_use", "key_ops"],
)
def test_valid_token_yields_its_authority_claims_and_key(verifier: AttestationVerifier, key: Any) -> None:
    target = verifier.verify(token(**with_keys({"kty": "EC"}, {**JWK, "use": "sig"}, key)))
    assert (target.authority, target.key_id, target.claims["tee"]) == (AUTHORITY, "mine", "good")
    assert target.public_key == ENVIRONMENT.public_key()


def test_trailing_slash_of_an_authority_is_ignored(verifier: AttestationVerifier) -> None:
    """Microsoft's own policies include the slash, so policies written that way must match."""
    target = verifier.verify(token(iss=AUTHORITY + "/"))
    assert target.authority == AUTHORITY
    slashed = KeyReleasePolicy(policy().data.replace(AUTHORITY.encode(), AUTHORITY.encode() + b"/"))
    assert slashed != policy()
    for one in (slashed, policy()):
        key_release.check_target(one, target.authority, target.claims)


SMALL = {**JWK, "n": encode(b"\xc1" + b"\x01" * 127)}
BAD_TOKENS: dict[str, Callable[[], str]] = {
    "nothing": lambda: "",
    "no token": lambda: "a.b.c",
    "too large": lambda: token(filler="x" * limits.TOKEN_BYTES_MAX),
    "another authority": lambda: token(iss=AUTHORITY + "/other"),
    "no authority": lambda: token(iss=None),
    "an authority that is no text": lambda: token(iss=[AUTHORITY]),
    "signed by another": lambda: token(ECKey.generate_key("P-256")),
    "another algorithm": lambda: token(RSAKey.generate_key(2048), "RS256"),
    "an unknown key": lambda: token(key_id="other"),
    "expired": lambda: token(exp=NOW - limits.TOKEN_SKEW_SECONDS),
    "never expires": lambda: token(exp=None),
    "not valid yet": lambda: token(nbf=NOW + limits.TOKEN_SKEW_SECONDS + 1),
    "no runtime": lambda: token(**{"x-ms-runtime": None}),
    "a runtime that is no object": lambda: token(**{"x-ms-runtime": "keys"}),
    "no keys": lambda: token(**with_keys()),
    "keys that are none": lambda: token(**with_keys("key", 1)),
    "only a signing key": lambda: token(**with_keys({**JWK, "use": "sig"})),
    "a short key": lambda: token(**with_keys(SMALL)),
    "a huge key": lambda: token(**with_keys({**JWK, "n": encode(b"\xff" * 1024)})),
    "an even exponent": lambda: token(**with_keys({**JWK, "e": encode(b"\x02")})),
    "an exponent of one": lambda: token(**with_keys({**JWK, "e": encode(b"\x01")})),
    "a huge exponent": lambda: token(**with_keys({**JWK, "e": encode(b"\x01" * 64)})),
    "no modulus": lambda: token(**with_keys({**JWK, "n": None})),
    "a use that is a list": lambda: token(**with_keys({**JWK, "use": ["enc"]})),
    "tampered": lambda: token()[:-4] + "AAAA",
}


@pytest.mark.exhaustive
@pytest.mark.parametrize("what", BAD_TOKENS)
def test_every_bad_token_gets_the_same_error(verifier: AttestationVerifier, what: str) -> None:
    """G8: the caller learns nothing about the cause."""
    with pytest.raises(errors.KeyReleaseRefused) as refused:
        verifier.verify(BAD_TOKENS[what]())
    assert refused.value.message == errors.KeyReleaseRefused().message
    assert refused.value.metadata == {}
    assert refused.value.__suppress_context__


def test_all_tokens_are_rejected_without_a_configured_authority() -> None:
    with pytest.raises(errors.KeyReleaseRefused):
        AttestationVerifier([], lambda: NOW).verify(token())


def test_attestation_tokens_and_access_tokens_are_not_interchangeable(tmp_path: Path) -> None:
    issuer = Issuer(TokenIssuerSettings("0" * 32, "127.0.0.1:1", "https://127.0.0.1:1", "aud", IDENTITY))
    authority, keys = "https://127.0.0.1:1" + ISSUER_PATH, tmp_path / "keys.json"
    keys.write_text(json.dumps(issuer.attestation.key_set()))
    verifier = AttestationVerifier([AttestationAuthority(authority, str(keys), "")])
    body = {"claims": {"tee": "good", "iss": "https://elsewhere", "exp": 1}, "keys": [JWK]}
    issued = issuer.attestation.token(body)
    target = verifier.verify(issued["attestation_token"])
    assert (target.authority, target.claims["exp"]) == (authority, issued["exp"])
    with pytest.raises(errors.KeyReleaseRefused):
        verifier.verify(issuer.token("alice", [])["access_token"])
    for bad in ({}, {"claims": []}, {"claims": {}, "keys": {}}, {"claims": {}, "keys": [JWK] * 9}):
        with pytest.raises(ValueError, match="'claims' must be an object, and 'keys' must be an array"):
            issuer.attestation.token(bad)


# -- the wire format -------------------------------------------------------------------------


@pytest.mark.parametrize("algorithm", HASHES)
@pytest.mark.parametrize("size", [16, 32, 121, 1217])
def test_only_the_environment_opens_what_was_wrapped_to_it(algorithm: str, size: int) -> None:
    """G3: unwrapping with another algorithm fails, and no two wraps are equal."""
    secret = bytes(range(256)) * 5
    wrapped = key_transport.wrap(algorithm, ENVIRONMENT.public_key(), SecretBytes(secret[:size]))
    assert unwrap_released_key(algorithm, ENVIRONMENT, wrapped) == secret[:size]
    assert secret[:16] not in wrapped
    again = key_transport.wrap(algorithm, ENVIRONMENT.public_key(), SecretBytes(secret[:size]))
    assert again[:256] != wrapped[:256]
    assert again[256:] != wrapped[256:]
    for other in set(HASHES) - {algorithm}:
        with pytest.raises(ValueError, match="ecryption failed"):
            unwrap_released_key(other, ENVIRONMENT, wrapped)


def test_only_known_algorithms_wrap() -> None:
    assert tuple(HASHES) == key_transport.ENCRYPTION_ALGORITHMS
    for name in ("", "RSA_AES_KEY_WRAP_512", "ckm_rsa_aes_key_wrap", "A256KW"):
        with pytest.raises(errors.AlgorithmNotSupported):
            key_transport.check_encryption_algorithm(name)


def test_release_response_is_a_jws_under_the_owners_root(tmp_path: Path) -> None:
    """The header matches Azure's, the chain ends at the owner's root, and evidence is signed differently."""
    pool = TestPool(tmp_path)
    header, payload, signature = pool.nodes[0].attester.certify_release(b'{"a":1}').split(".")
    named = json.loads(decode(header))
    assert set(named) == {"alg", "kid", "x5c", "x5t#S256"}
    leaf, root = (x509.load_der_x509_certificate(base64.b64decode(entry)) for entry in named["x5c"])
    assert root == pool.anchors.owner_root
    leaf.verify_directly_issued_by(root)
    assert decode(named["x5t#S256"]) == leaf.fingerprint(hashes.SHA256())
    data, public = decode(signature), leaf.public_key()
    assert isinstance(public, ec.EllipticCurvePublicKey)
    r, s = int.from_bytes(data[:32], "big"), int.from_bytes(data[32:], "big")
    digest = hashlib.sha256(f"{header}.{payload}".encode()).digest()
    public.verify(utils.encode_dss_signature(r, s), digest, ec.ECDSA(utils.Prehashed(hashes.SHA256())))
    assert decode(payload) == b'{"a":1}'
