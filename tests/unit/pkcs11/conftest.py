"""An application that is logged in to a token backed by one partition."""

from __future__ import annotations

import pytest

from tests.support.pkcs11_caller import USER, WRITES, Caller
from tests.unit.pkcs11.partition_token import PIN, PartitionTokens, program


@pytest.fixture
def tokens(tmp_path_factory: pytest.TempPathFactory) -> PartitionTokens:
    return PartitionTokens(tmp_path_factory.mktemp("token"))


@pytest.fixture
def call(tokens: PartitionTokens) -> Caller:
    return program(tokens)[0]


@pytest.fixture
def session(call: Caller) -> int:
    """A read-write session."""
    opened: int = call("OpenSession", 0, WRITES)
    call("Login", opened, USER, PIN)
    return opened
