"""A client gets an RSA key whose generation outlasts each of its attempts."""

from __future__ import annotations

import queue
import threading

import pytest

from hsm_pool import seed
from hsm_pool.client import calls
from hsm_pool.client.builders import certificate_calls
from hsm_pool.errors import MHSMError, RequestLost
from hsm_pool.partition.core.model import Curve, KeyType
from hsm_pool.partition.crypto import key_generation
from hsm_pool.partition.deadline import Deadline
from tests.support.stock_grpc import SECONDS, partition_channel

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
            return wait_for_key(generator, *arguments, **options | {"deadline": Deadline.after(0)})

    monkeypatch.setattr(key_generation, "generate", generate)
    monkeypatch.setattr(key_generation.KeyGenerator, "generate", attempt)
    with api_pool.client() as pool:
        pool.create_key("new", vault="slow", key_type="RSA", size_bits=2048)
        pool.rotate_key("vaults/slow/keys/old")
        pool.create_certificate("vaults/slow/certificates/web", POLICY)
        versions = {name: list(pool.list_key_versions(f"vaults/slow/keys/{name}")) for name in ("new", "old")}
    assert {name: len(found) for name, found in versions.items()} == {"new": 1, "old": 2}


@pytest.mark.parametrize("kind", ["key", "rotation", "certificate"])
def test_a_key_is_not_stored_after_its_caller_has_left(api_pool, monkeypatch, kind):
    """A program that was killed and started again would otherwise create a second version."""
    vault = f"left-{kind}"
    seed.apply(api_pool, {"vaults": {vault: {"keys": {"old": "RSA-2048"}}}})
    material = key_generation.generate(KeyType.RSA, Curve.NONE, 2048)
    started, finish = threading.Event(), threading.Event()
    call = {
        "key": calls.create_key("new", vault=vault, key_type="RSA", size_bits=2048),
        "rotation": calls.rotate_key(f"vaults/{vault}/keys/old"),
        "certificate": certificate_calls.create_certificate(f"vaults/{vault}/certificates/new", POLICY),
    }[kind]
    outcomes, wait_for_key = queue.SimpleQueue(), key_generation.KeyGenerator.generate

    def generate(*_):
        started.set()
        finish.wait(SECONDS)
        return material

    def attempt(*arguments, **options):
        try:
            return wait_for_key(*arguments, **options)
        except MHSMError as error:
            outcomes.put(error)
            raise

    monkeypatch.setattr(key_generation, "generate", generate)
    monkeypatch.setattr(key_generation.KeyGenerator, "generate", attempt)
    with partition_channel(api_pool, 0) as channel, api_pool.client() as pool:
        before = [key.name for key in pool.list_keys(vault=vault)]
        pending = getattr(call.stub(channel), call.method).future(call.request, timeout=SECONDS)
        try:
            assert started.wait(SECONDS)
            pending.cancel()
            assert isinstance(outcomes.get(timeout=SECONDS), RequestLost)
        finally:
            finish.set()
        assert [key.name for key in pool.list_keys(vault=vault)] == before
