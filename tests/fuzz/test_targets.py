"""The fuzz targets on their seeds and on seeded mutations: only typed errors, and linear time (G8)."""

from __future__ import annotations

import json
import random
from collections.abc import Iterator
from pathlib import Path

import pytest
from click.testing import CliRunner

from tests.fuzz import targets
from tests.fuzz.__main__ import main
from tests.fuzz.mutations import mutate
from tests.fuzz.target import SLOW, Parser, Target

pytestmark = pytest.mark.slow

_MUTATIONS, _MUTATIONS_FULL = 200, 5000
"""Per target."""


@pytest.fixture(scope="module", params=targets.NAMES)
def name(request: pytest.FixtureRequest) -> Iterator[str]:
    yield request.param
    targets.load(request.param).close()


def test_seeds_are_accepted(name: str) -> None:
    """A rejected seed would keep the fuzzer away from most of its parser."""
    for parser in targets.load(name).parsers:
        for data in parser.seeds():
            assert len(data) <= parser.bytes_max, parser.name
            parser.parse(data)


def test_mutations_cause_no_finding(name: str, seed: int, full: bool, tmp_path: Path) -> None:
    parsers, chance = targets.load(name).parsers, random.Random(seed)
    for index, parser in enumerate(parsers):
        seeds = parser.seeds()
        for _ in range((_MUTATIONS_FULL if full else _MUTATIONS) // len(parsers)):
            data = mutate(chance.choice(seeds), chance, parser.bytes_max)
            if finding := parser.check(data):
                saved = tmp_path / "input"
                saved.write_bytes(bytes([index]) + data)
                pytest.fail(f"{parser.name}: {finding.detail}\nscripts/fuzz {name} --replay {saved}")


def test_an_untyped_exception_is_a_finding() -> None:
    parser = Parser("number", lambda data: 1 // int(data), (ValueError,), list)
    assert [parser.check(b"1"), parser.check(b"text")] == [None, None]
    finding = parser.check(b"0")
    assert finding
    assert (finding.kind, finding.location.partition(":")[0]) == (
        "ZeroDivisionError",
        "tests/fuzz/test_targets.py",
    )


def test_quadratic_time_is_a_finding() -> None:
    def quadratic(data: bytes) -> int:
        return sum(one == other for one in data for other in data)

    parser = Parser("pairs", quadratic, (), list, fixed_seconds=0.002)
    finding = parser.check(bytes(1000))
    assert finding
    assert (finding.kind, parser.check(bytes(10))) == (SLOW, None)


def test_the_command_lists_the_targets() -> None:
    listed = json.loads(CliRunner().invoke(main, ["--list", "--json"]).stdout)["targets"]
    assert [entry["target"] for entry in listed] == list(targets.NAMES)
    assert CliRunner().invoke(main, ["nosuch"]).exit_code == 2


@pytest.mark.parametrize(("data", "exit_code"), [(b"1", 0), (b"0", 1)])
def test_the_command_replays_an_input(
    data: bytes, exit_code: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    target = Target("division", [Parser("number", lambda data: 1 // int(data), (), list)])
    monkeypatch.setattr(targets, "load", lambda _: target)
    (tmp_path / "input").write_bytes(b"\0" + data)
    result = CliRunner().invoke(main, ["names", "--replay", str(tmp_path / "input"), "--json"])
    findings = json.loads(result.stdout)["targets"][0]["findings"]
    assert (result.exit_code, len(findings)) == (exit_code, exit_code)


@pytest.mark.parametrize("succeeds", [True, False])
def test_the_command_fails_if_the_fuzzer_runs_no_input(
    succeeds: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def run_worker(_name: str, _directory: Path, _seconds: int, log: Path) -> bool:
        log.touch()
        return succeeds

    monkeypatch.setattr(targets, "load", lambda _: Target("empty", []))
    monkeypatch.setattr("tests.fuzz.__main__._run_worker", run_worker)
    assert CliRunner().invoke(main, ["names", "--output", str(tmp_path)]).exit_code == 3
