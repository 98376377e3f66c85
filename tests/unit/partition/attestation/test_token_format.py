"""G5: a token, its claims and its signing key must have the right format, even with a valid signature."""

from __future__ import annotations

from dataclasses import replace
from datetime import UTC, datetime

import cbor2
import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, ed25519
from cryptography.hazmat.primitives.asymmetric.utils import decode_dss_signature

from hsm_pool.errors import EvidenceRefused
from hsm_pool.limits import EVIDENCE_TOKEN_BYTES_MAX
from hsm_pool.node.provisioning.pki import POOL_VALIDITY, Authority, private_key_pem
from hsm_pool.partition.attestation import key_attestation
from hsm_pool.partition.attestation.claims import Claims
from hsm_pool.partition.attestation.evidence import ALGORITHM, X5CHAIN
from hsm_pool.partition.attestation.host_signer import HostSigner
from hsm_pool.partition.attestation.key_claims import KeyClaims, Part
from hsm_pool.partition.attestation.signing_key import SigningKey
from hsm_pool.partition.attestation.verifier import open_token, verified_statement
from hsm_pool.partition.core.model import Curve, KeyOrigin, KeyType
from tests.support.attested import POOL, TestPool, claims_of, signer

URI = f"spiffe://{POOL}/partition/0"
KEY_CLAIMS = KeyClaims(
    pool_id=POOL,
    partition_index=0,
    key_id="a",
    version_id="1" * 32,
    part=Part.PRIVATE,
    key_type=KeyType.EC,
    curve=Curve.P256,
    size_bits=256,
    public_key=bytes(32),
    exportable=False,
    origin=KeyOrigin.GENERATED,
)


@pytest.fixture(scope="module")
def pool(tmp_path_factory):
    return TestPool(tmp_path_factory.mktemp("attested") / "pool")


@pytest.fixture(params=["evidence", "key"])
def claims(request, pool):
    if request.param == "key":
        return KEY_CLAIMS
    return claims_of(pool.nodes[0].attester.attest(bytes(16), bytes(32), bytes(32), expires_at=1))


def _invalid_values(valid):
    match valid:
        case int():
            return [-1, 2**53 + 1, float(valid)]
        case str():
            return ["", "x" * 65, valid.encode()]
        case bytes():
            return [b"x", bytes(65), "x" * len(valid)]
        case [element]:
            return [[], valid * 2, *([each] for each in _invalid_values(element))]


def test_each_claim_must_have_its_type_and_range(claims: Claims | KeyClaims):
    assert claims.decode(claims.encode()) == claims
    fields = cbor2.loads(claims.encode())
    for label, valid in fields.items():
        for value in [None, *_invalid_values(valid)]:
            if label == -70103 and value == Curve.NONE.azure_name:  # a key need not have a curve
                continue
            with pytest.raises(ValueError, match="claim"):
                claims.decode(cbor2.dumps(fields | {label: value}, canonical=True))


def test_claims_must_be_a_map(claims: Claims | KeyClaims):
    with pytest.raises(ValueError, match="must be a map"):
        claims.decode(cbor2.dumps([]))


def _token(pool, *, payload=b"payload", curve=ec.SECP256R1, tag=18, protected=(), unprotected=()):
    """Return a COSE message with a valid signature from a key that the owner's root certified."""
    key = ec.generate_private_key(curve())
    root = pool.anchors.owner_root
    certificate = (
        x509.CertificateBuilder()
        .issuer_name(root.subject)
        .subject_name(x509.Name.from_rfc4514_string("CN=partition"))
        .public_key(key.public_key())
        .serial_number(1)
        .not_valid_before(root.not_valid_before_utc)
        .not_valid_after(root.not_valid_after_utc)
        .add_extension(x509.SubjectAlternativeName([x509.UniformResourceIdentifier(URI)]), critical=False)
        .sign(serialization.load_pem_private_key(pool.owner_root.key_pem, None), hashes.SHA256())
        .public_bytes(serialization.Encoding.DER)
    )
    header = cbor2.dumps({1: ALGORITHM, X5CHAIN: certificate} | dict(protected), canonical=True)
    signed = cbor2.dumps([{17: "MAC0", 18: "Signature1"}[tag], header, b"", payload])
    r, s = decode_dss_signature(key.sign(signed, ec.ECDSA(hashes.SHA256())))
    message = [header, dict(unprotected), payload, r.to_bytes(32) + s.to_bytes(32)]
    return cbor2.dumps(cbor2.CBORTag(tag, message), canonical=True)


INVALID_TOKENS = {
    "too large": {"payload": bytes(EVIDENCE_TOKEN_BYTES_MAX)},
    "COSE_Mac0": {"tag": 17},
    "unprotected header": {"unprotected": {3: "text/plain"}},
    "extra protected header": {"protected": {3: "text/plain"}},
    "ES384": {"protected": {1: -35}},
    "secp256k1": {"curve": ec.SECP256K1},
}


@pytest.mark.parametrize("name", INVALID_TOKENS)
def test_a_signed_token_in_another_format_is_rejected(pool, name):
    root = pool.anchors.owner_root
    assert verified_statement(_token(pool), root) == (b"payload", URI)
    assert open_token(_token(pool), root, "owner", datetime.now(UTC))[:2] == (b"payload", URI)
    token = _token(pool, **INVALID_TOKENS[name])
    with pytest.raises(EvidenceRefused):
        verified_statement(token, root)
    with pytest.raises(EvidenceRefused):
        open_token(token, root, "owner", datetime.now(UTC))


@pytest.mark.parametrize("field", ["private_key", "public_key", "certificates_pem"])
def test_a_key_attestation_with_a_substituted_field_is_rejected(pool, field):
    node = pool.nodes[0]
    public = replace(KEY_CLAIMS, part=Part.PUBLIC).encode()
    valid = key_attestation.KeyAttestation(
        node.attester.certificates_pem,
        node.attester.certify_key(KEY_CLAIMS.encode()),
        node.attester.certify_key(public),
    )
    assert key_attestation.verify(valid, pool.anchors, datetime.now(UTC)) == KEY_CLAIMS
    unlisted_signer = signer(pool.owner_root, URI)
    substitutes = {
        "private_key": valid.public_key,
        "public_key": unlisted_signer.token(node.platform.token(public)),
        "certificates_pem": valid.certificates_pem.ljust(EVIDENCE_TOKEN_BYTES_MAX + 1, b"\n"),
    }
    with pytest.raises(EvidenceRefused):
        key_attestation.verify(replace(valid, **{field: substitutes[field]}), pool.anchors, datetime.now(UTC))


def test_the_host_signer_requires_an_rsa_key(tmp_path):
    file = tmp_path / "signer.pem"
    file.write_bytes(Authority("hosts").issue_for_hosts(["pool.example"], POOL_VALIDITY))
    with pytest.raises(ValueError, match="must contain an RSA key"):
        HostSigner(file)


def test_an_ed25519_signing_key_after_a_p256_certificate_is_rejected():
    """The COSE library reads only the certificate of such a file."""
    pem = Authority("root").certificate_pem + private_key_pem(ed25519.Ed25519PrivateKey.generate())
    with pytest.raises(ValueError, match="must be a P-256 private key"):
        SigningKey(pem)
