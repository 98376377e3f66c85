"""A data directory of release 1.1 keeps its REST formats of key release until the operator changes them."""

from __future__ import annotations

import json
from types import SimpleNamespace

import pytest

from hsm_pool.client import tokens
from hsm_pool.client.connection import load_connection
from security_domain.encoding import decode
from tests.support.released_keys import JWK
from tests.support.rest_client import RestClient
from tests.support.running_pool import mhsm
from tests.upgrade.released import VERSION_1_1

pytestmark = [pytest.mark.pool, pytest.mark.slow, pytest.mark.full]
NOTICE = "use the REST formats of 1.1"


def formats(directory):
    """Return the algorithm that signs a release, and whether the value of a secure unwrap is its JWS."""
    pool = SimpleNamespace(connection=load_connection(directory))
    call = RestClient(pool, name="development").call
    target = tokens.development_attestation(pool.connection, {"tee": "good"}, [JWK])["attestation_token"]
    released = call("POST", "/keys/payload/release", {"target": target}).value["value"]
    wrapped = call("POST", "/keys/wrapping/securewrapkey", {"alg": "A256KW"}).value["value"]
    request = {"alg": "A256KW", "value": wrapped, "target": target}
    unwrapped = call("POST", "/keys/wrapping/secureunwrapkey", request).value
    return json.loads(decode(released.partition(".")[0]))["alg"], unwrapped["value"] == unwrapped["jws"]


def test_the_formats_change_only_with_the_option(program_of, tmp_path):
    directory = tmp_path / "mhsm"
    up = ("up", "--activate", f"--data-dir={directory}")
    down = ("down", f"--data-dir={directory}")
    create = "mhsm key create --type oct --size 256 --release-policy policy.json"
    try:
        program_of(VERSION_1_1).commands(
            "mhsm up --activate",
            "mhsm key new-release-policy --claim tee=good --output policy.json",
            f"{create} payload --exportable",
            f"{create} wrapping --operation secureWrapKey --operation secureUnwrapKey",
            "mhsm down",
            home=tmp_path,
        )
        assert NOTICE in mhsm(*up).stderr
        assert formats(directory) == ("ES256", True)
        assert "the pool is running" in mhsm(*up, "--rest-formats=azure", check=False).stderr
        for choice, expected in (("azure", ("RS256", False)), ("1.1", ("ES256", True))):
            mhsm(*down)
            mhsm(*up, f"--rest-formats={choice}")
            assert NOTICE not in mhsm(*up).stderr
            assert formats(directory) == expected
    finally:
        mhsm(*down, check=False)
