"""docs/reference/algorithms.md, the CLI and the gRPC contract agree with the algorithm table in the code."""

from __future__ import annotations

import itertools
import re

import click
import pytest

from hsm_pool.cli.keys.crypto_commands import crypto
from hsm_pool.cli.keys.key_commands import key
from hsm_pool.common.keys import algorithms
from hsm_pool.common.keys.algorithms import ALGORITHMS, Algorithm
from hsm_pool.partition.core.model import Curve, KeyOperation
from tests.support.running_pool import ROOT


def key_of(algorithm: Algorithm) -> str:
    """Return the type, and size or curve, of the keys that an algorithm takes."""
    key = algorithm.key_type.name if algorithm.key_type.name != "OCT" else "oct"
    kind = {
        Curve.NONE: f" {algorithm.size_bits}" if algorithm.size_bits else "",
        Curve.P256K: " P-256K",
    }.get(algorithm.curve, f" P-{algorithm.curve.name[1:]}")
    return key + kind


def alike(algorithm: Algorithm) -> tuple[str, str]:
    """Return operations and scheme: algorithms that differ in key and hash only share a row."""
    operations = ", ".join(
        operation.name.lower() for operation in KeyOperation if operation in algorithm.operations
    )
    scheme = algorithm.scheme.value + (" **preview**" if algorithm.preview else "")
    return operations.replace("_key", "").replace("_", " "), scheme.replace("|", "\\|")


def rows() -> list[str]:
    """Return the expected rows of the page's table, without the header."""
    rows = []
    for (operations, scheme), members in itertools.groupby(ALGORITHMS, alike):
        group = list(members)
        names = ", ".join(algorithm.name for algorithm in group)
        keys = ", ".join(dict.fromkeys(map(key_of, group)))
        hashes = [one.hash.name.upper() for one in group if one.hash]
        shown = ", ".join(hashes if len(set(hashes)) > 1 else hashes[:1])
        rows.append(f"| {names} | {keys} | {operations} | {shown} | {scheme} |".replace("|  |", "| |"))
    return rows


def test_the_documented_algorithm_table_matches_the_code() -> None:
    page = (ROOT / "docs/reference/algorithms.md").read_text()
    found = re.search("<!-- algorithms -->\n(.*?)<!-- /algorithms -->", page, re.DOTALL)
    assert found
    assert found[1].splitlines()[2:] == rows(), "the page should say:\n" + "\n".join(rows())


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
