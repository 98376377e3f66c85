"""A suggested command acts as the same principal, and names only output files that do not exist."""

from __future__ import annotations

import shlex
from pathlib import Path

import click
import pytest

from hsm_pool.cli.common.suggestions import command_line_with, with_pool_options
from hsm_pool.cli.main import mhsm
from tests.support.printed_commands import find, parse


@pytest.fixture(autouse=True)
def _directory(tmp_path, monkeypatch) -> None:
    monkeypatch.chdir(tmp_path)
    Path("token").touch()


def running(typed: str) -> click.Context:
    arguments = ["mhsm", *shlex.split(typed)]
    command, rest = find(arguments)
    parent = click.Context(mhsm, info_name="mhsm")
    name = " ".join(arguments[1 : len(arguments) - len(rest)])
    return command.make_context(name, list(rest), parent)


@pytest.mark.parametrize("credential", ["--as reader", "--token-file token"])
@pytest.mark.parametrize(
    ("typed", "suggested", "is_kept"),
    [
        ("key show k", "mhsm key list", True),
        ("crypto random 8 --output -", "mhsm key show k", True),
        ("backup status", "mhsm backup cancel", True),
        ("key show k", "mhsm access report", False),
        ("backup status", "mhsm access report", False),
        ("key show k", "mhsm key list --as administrator", False),
    ],
)
def test_the_principal_is_kept(typed: str, suggested: str, is_kept: bool, credential: str) -> None:
    with running(f"{typed} {credential}"):
        assert with_pool_options(suggested) == (f"{suggested} {credential}" if is_kept else suggested)


def test_an_existing_output_file_gets_a_number_in_every_line() -> None:
    steps = (
        "mhsm security-domain upload --security-domain token --attempt-output {0}\n"
        "mhsm security-domain submit-share --attempt {0} --security-domain token --officer-key OFFICER.key"
    )
    with running("status"):
        for name in ("attempt.json", "attempt-2.json", "attempt-3.json"):
            assert with_pool_options(steps.format("attempt.json")) == steps.format(name)
            Path(name).touch()


def test_a_backup_is_resumed_in_its_directory() -> None:
    Path("backup").mkdir()
    with running("backup create --output backup"):
        assert with_pool_options("mhsm backup create --output backup").split()[-1] == "backup"


def test_a_repeated_command_keeps_its_argument() -> None:
    Path("saved").mkdir()
    with running("audit query saved --limit 3"):
        given = parse(shlex.split(command_line_with("--partition {}", [1])))
    assert (given["export"], given["limit"]) == ("saved", "3")
