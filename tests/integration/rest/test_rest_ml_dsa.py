"""ML-DSA over REST, checked with pyca/cryptography. Source: KeySignParameters of 2026-05-01-preview."""

from __future__ import annotations

import itertools

import pytest
from cryptography.hazmat.primitives.asymmetric import mldsa

from security_domain.encoding import decode, encode
from tests.support.rest_client import RestClient
from tests.vectors.reference import ml_dsa_mu

pytestmark = [pytest.mark.pool, pytest.mark.slow, pytest.mark.shared_pool("keys")]

NEW = "2026-05-01-preview"
PUBLIC_KEYS = {
    "ML-DSA-44": mldsa.MLDSA44PublicKey,
    "ML-DSA-65": mldsa.MLDSA65PublicKey,
    "ML-DSA-87": mldsa.MLDSA87PublicKey,
}
MESSAGE = bytes(range(64))  # as long as mu


class Key:
    def __init__(self, pool, algorithm):
        self.algorithm = algorithm
        self._client = RestClient(pool, name="development")
        self.raw = decode(self.post("create", kty="AKP", alg=algorithm).value["key"]["pub"])
        self.public = PUBLIC_KEYS[algorithm].from_public_bytes(self.raw)

    def post(self, action, version=NEW, **fields):
        body = {name: encode(value) if isinstance(value, bytes) else value for name, value in fields.items()}
        return self._client.call("POST", f"/keys/rest-{self.algorithm}/{action}", body, version=version)

    def sign(self, **fields):
        response = self.post("sign", **fields).value
        assert response["alg"] == self.algorithm
        return decode(response["value"])

    def verifies(self, signature, **fields):
        return self.post("verify", value=signature, **fields).value["value"]


@pytest.fixture(scope="module", params=PUBLIC_KEYS)
def key(pool, request):
    return Key(pool, request.param)


def test_a_message_is_signed_with_its_context(key):
    names = ({}, {"alg": key.algorithm, "version": "2027-06-01"})
    for message, context, name in itertools.product((b"", MESSAGE), (b"", bytes(255)), names):
        signature = key.sign(value=message, context=context, **name)
        key.public.verify(signature, message, context)
        assert key.verifies(signature, digest=message, context=context, **name)
        assert not key.verifies(signature, digest=message, context=b"another", **name)
        assert key.verifies(signature, external_mu=ml_dsa_mu(key.raw, context, message))


def test_external_mu_gives_a_signature_of_its_message(key):
    signature = key.sign(external_mu=ml_dsa_mu(key.raw, b"app", MESSAGE))
    key.public.verify(signature, MESSAGE, b"app")
    assert not key.verifies(signature, external_mu=MESSAGE)


@pytest.mark.parametrize("version", ["7.6", "2026-04-01"])
def test_a_version_without_ml_dsa_takes_mu_in_the_field_of_the_digest(key, version):
    fields = {"alg": key.algorithm, "version": version}
    mu = ml_dsa_mu(key.raw, b"", MESSAGE)
    signature = key.sign(value=mu, **fields)
    key.public.verify(signature, MESSAGE)
    assert key.verifies(signature, digest=mu, **fields)
    assert key.post("sign", value=mu, context=b"app", **fields).status == 400


@pytest.mark.parametrize(("action", "field"), [("sign", "value"), ("verify", "digest")])
def test_a_combination_that_the_specification_forbids_is_rejected(key, action, field):
    for fields in (
        {},
        {"external_mu": MESSAGE[1:]},
        {"external_mu": MESSAGE, field: MESSAGE},
        {"external_mu": MESSAGE, "context": b"app"},
        {"external_mu": MESSAGE, "alg": key.algorithm},
        {field: MESSAGE, "context": bytes(256)},
    ):
        signature = {"value": b"signature"} if action == "verify" else {}
        assert key.post(action, **fields, **signature).status == 400, fields


def test_only_an_ml_dsa_key_takes_a_context_or_mu(pool):
    client = RestClient(pool, name="development")
    client.call("POST", "/keys/not-ml-dsa/create", {"kty": "EC"})
    digest = encode(bytes(32))
    for body, status in (
        ({"alg": "ES256", "value": digest}, 200),
        ({"alg": "ES256", "value": digest, "context": digest}, 400),
        ({"value": digest}, 400),
        ({"external_mu": encode(MESSAGE)}, 400),
    ):
        assert client.call("POST", "/keys/not-ml-dsa/sign", body, version=NEW).status == status, body
