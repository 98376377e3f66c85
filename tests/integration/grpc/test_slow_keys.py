"""A client gets an RSA key whose generation outlasts each of its attempts."""

from __future__ import annotations

import threading

import pytest

from hsm_pool import seed
from hsm_pool.partition.core.model import Curve, KeyType
from hsm_pool.partition.crypto import key_generation

pytestmark = pytest.mark.slow

POLICY = {"key_props": {"kty": "RSA", "key_size": 2048}, "x509_props": {"subject": "CN=slow"}}


def test_a_generation_that_outlasts_its_attempt_is_not_discarded(api_pool, monkeypatch):
    """A generation can end only between two attempts, so an attempt that starts its own never succeeds."""
    seed.apply(api_pool, {"vaults": {"slow": {"keys": {"old": "RSA-2048"}}}})
    material = key_generation.generate(KeyType.RSA, Curve.NONE, 2048)
    wait_for_key = key_generation.KeyGenerator.generate
    attempting = threading.Lock()

    def generate(*_):
        with attempting:
            return material

    def attempt(generator, *arguments, **options):
        with attempting:
            return wait_for_key(generator, *arguments, **options | {"timeout_seconds": 0.05})

    monkeypatch.setattr(key_generation, "generate", generate)
    monkeypatch.setattr(key_generation.KeyGenerator, "generate", attempt)
    with api_pool.client() as pool:
        pool.create_key("new", vault="slow", key_type="RSA", size_bits=2048)
        pool.rotate_key("vaults/slow/keys/old")
        pool.create_certificate("vaults/slow/certificates/web", POLICY)
        versions = {name: list(pool.list_key_versions(f"vaults/slow/keys/{name}")) for name in ("new", "old")}
    assert {name: len(found) for name, found in versions.items()} == {"new": 1, "old": 2}
