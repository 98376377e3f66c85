"""The Python client accepts a Managed HSM key's plain name wherever it accepts keys/NAME."""

from __future__ import annotations

import asyncio
import inspect

import pytest

from hsm_pool.client import backups, calls
from hsm_pool.client.aio import AsyncPool
from hsm_pool.client.locations import open_location
from hsm_pool.errors import InvalidField
from mhsm.crypto.v1 import crypto_pb2

BUILDERS = [
    function
    for _, function in inspect.getmembers(calls, inspect.isfunction)
    if function.__module__ == calls.__name__ and "name" in inspect.signature(function).parameters
]


def sample(hint):
    """Return a valid value for a type annotation."""
    values = {
        "Ciphertext": crypto_pb2.Ciphertext(ciphertext=b"c"),
        "tuple": (b"a", b"b"),
        "bytes": b"a",
        "str": "a",
    }
    value = next(value for kind, value in values.items() if kind in hint)
    return [value] if "Sequence" in hint else value


@pytest.mark.parametrize("build", BUILDERS)
def test_every_request_has_the_resource_name(build):
    parameters = list(inspect.signature(build).parameters.values())[1:]
    others = [sample(item.annotation) for item in parameters if item.default is item.empty]
    assert build("My-key-1", *others).request.name == "keys/My-key-1"
    for name in ("keys/k", "keys/k/versions/1", "vaults/v/keys/k"):
        assert build(name, *others).request.name == name


def test_a_key_is_used_and_restored_by_its_plain_name(api_pool, tmp_path):
    with api_pool.client() as pool, api_pool.client("administrator") as administrator:
        key = pool.create_key("plain", key_type="EC", curve="P-256")
        pool.verify("plain", "ES256", bytes(32), pool.sign("plain", "ES256", bytes(32)))
        assert pool.backup_key("plain")
        location = open_location(str(tmp_path))
        backups.take(administrator, location, lambda *_: None)
        pool.delete_key("plain")
        pool.purge_deleted_key("plain")
        assert backups.restore_key(administrator, location, "plain", lambda *_: None).name == key.name


def test_a_stream_accepts_a_plain_name_and_leaves_the_request_unchanged(api_pool):
    sign = crypto_pb2.SignRequest(name="streamed", algorithm="ES256", digests=[bytes(32)])
    request = crypto_pb2.StreamOperationsRequest(sign=sign)

    async def with_asyncio():
        async with AsyncPool(api_pool.connection) as pool:
            return [response async for response in pool.stream([request])]

    with api_pool.client() as pool:
        key = pool.create_key("streamed", key_type="EC", curve="P-256")
        responses = [*pool.stream([request]), *asyncio.run(with_asyncio())]
    assert [response.sign.name for response in responses] == [key.name] * 2
    assert request.sign.name == "streamed"


@pytest.mark.parametrize("name", ["", "my key", "/keys/k", "secrets/k", "k\n"])
def test_a_malformed_name_is_rejected(api_pool, name):
    with api_pool.client() as pool, pytest.raises(InvalidField, match=r"must have the form .* hyphens"):
        pool.get_key(name)
