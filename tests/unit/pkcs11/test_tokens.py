"""Which tokens programs find when there is no pool."""

from __future__ import annotations

import time
from dataclasses import replace

import pytest

from hsm_pool.client.connection import Connection, load_running
from hsm_pool.node.provisioning.layout import NewPool, provision
from hsm_pool.node.provisioning.machines import Machines
from hsm_pool.node.provisioning.ports import free_ports
from hsm_pool.pkcs11 import tokens
from hsm_pool.pkcs11.constants import SLOT_TOKEN_PRESENT, ReturnValue
from tests.support.pkcs11_caller import READS, Caller, returned
from tests.unit.pkcs11.partition_token import program


@pytest.fixture
def stopped(tmp_path_factory: pytest.TempPathFactory) -> Connection:
    """The connection of a pool that does not run."""
    directory = tmp_path_factory.mktemp("stopped") / "pool"
    new = NewPool(attended=True, recoverable_days=7, etcd_binary="")
    provision(directory, new, Machines(("192.0.2.1", "192.0.2.2", "192.0.2.3")))
    connection = load_running(directory / "operator")
    places = zip(connection.partitions, free_ports(3), strict=True)
    return replace(
        connection, partitions=tuple(replace(one, endpoint=f"127.0.0.1:{port}") for one, port in places)
    )


def test_an_unresponsive_pool_is_reported_quickly(
    stopped: Connection, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Every slot and token query reports the token as absent."""
    monkeypatch.setattr(tokens, "LIST_TIMEOUT_SECONDS", 0.5)
    monkeypatch.setattr(tokens, "_CACHE_SECONDS", 600)
    call, _ = program(tokens.Tokens(stopped))
    before = time.monotonic()
    assert call("GetSlotList", 1, 10) == []
    assert call("GetSlotList", 0, 10) == [0]
    assert not call("GetSlotInfo", 0)[2] & SLOT_TOKEN_PRESENT
    assert returned(call, "GetTokenInfo", 0) is ReturnValue.TOKEN_NOT_PRESENT
    assert returned(call, "GetTokenInfo", 1) is ReturnValue.SLOT_ID_INVALID
    assert time.monotonic() - before < tokens.CALL_SECONDS
    assert call("OpenSession", 0, READS), "its calls wait for the pool"


def test_a_present_token_is_found_by_the_same_calls(call: Caller) -> None:
    assert call("GetSlotList", 1, 10) == call("GetSlotList", 0, 10) == [0]
    assert call("GetSlotInfo", 0)[2] & SLOT_TOKEN_PRESENT
    assert call("GetTokenInfo", 0)[0].decode().strip() == tokens.LABEL
