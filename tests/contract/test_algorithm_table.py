"""The CLI and the gRPC contract agree with the algorithm table in the code."""

from __future__ import annotations

import re

import click
import pytest

from hsm_pool.cli.keys.crypto_commands import crypto
from hsm_pool.cli.keys.key_commands import key
from hsm_pool.common.keys import algorithms
from hsm_pool.common.keys.algorithms import ALGORITHMS
from hsm_pool.partition.core.model import KeyOperation
from tests.support.running_pool import ROOT


@pytest.mark.parametrize(
    ("command", "operation"),
    [
        ("sign", KeyOperation.SIGN),
        ("verify", KeyOperation.VERIFY),
        ("encrypt", KeyOperation.ENCRYPT),
        ("wrap", KeyOperation.WRAP_KEY),
        ("unwrap", KeyOperation.UNWRAP_KEY),
        ("secure-wrap", KeyOperation.SECURE_WRAP_KEY),
        ("secure-unwrap", KeyOperation.SECURE_UNWRAP_KEY),
    ],
)
def test_cli_algorithm_choices_match_the_table(command: str, operation: KeyOperation) -> None:
    group = key if command in key.deferred else crypto
    found = group.get_command(click.Context(group), command)
    assert found
    (option,) = [p for p in found.params if p.name == "algorithm"]
    assert isinstance(option.type, click.Choice)
    assert list(option.type.choices) == [a.name for a in ALGORITHMS if operation in a.operations]


def test_no_algorithm_is_listed_in_the_contract() -> None:
    """A second list would go out of date."""
    contract = (ROOT / "proto/mhsm/crypto/v1/crypto.proto").read_text()
    assert [name for name in (a.name for a in ALGORITHMS) if re.search(rf"\b{name}\b", contract)] == [
        "RSNULL"
    ]
    assert len({a.name for a in ALGORITHMS}) == len(ALGORITHMS)
    for operation in set(KeyOperation) - {KeyOperation.IMPORT}:
        assert algorithms.names(operation)
