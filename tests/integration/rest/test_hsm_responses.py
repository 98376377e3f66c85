"""A Managed HSM accepts the requests of Microsoft's clients, and responds as Azure was recorded to."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import closing

import pytest

from security_domain.encoding import encode
from tests.in_process.pool import InProcessPool
from tests.support.rest_client import RestClient
from tests.support.rest_session import RestSession

pytestmark = pytest.mark.slow

DIGEST = encode(bytes(32))


@pytest.fixture(scope="module")
def owner(api_pool: InProcessPool) -> Iterator[RestSession]:
    """The administrator of the HSM and of the vault "shop"."""
    with closing(RestSession(api_pool)) as session, api_pool.client("administrator") as administrator:
        administrator.create_vault("shop", administrators=[session.principal])
        yield session


@pytest.fixture(scope="module")
def hsm(api_pool: InProcessPool) -> RestClient:
    """A caller with all roles, whose responses are validated against the OpenAPI document."""
    return RestClient(api_pool, name="development")


def test_only_the_keys_of_an_hsm_need_no_api_version(hsm: RestClient, owner: RestSession) -> None:
    owner.ok("POST", "/keys/openssl/create", {"kty": "EC"})
    owner.ok("POST", "/keys/openssl/create", {"kty": "EC"}, vault="shop")
    assert hsm.call("GET", "/keys/openssl", version="").status == 200
    assert hsm.call("POST", "/keys/openssl/sign", {"alg": "ES256", "value": DIGEST}, version="").status == 200
    assert hsm.call("GET", "/keys/openssl", version="8").status == 400
    assert hsm.call("GET", "/settings", version="").status == 400
    in_vault = hsm.call("GET", "/keys/openssl", version="", Host="shop.vault.localhost")
    assert in_vault.status == 400
    assert "api-version" in in_vault.value["error"]["message"]
