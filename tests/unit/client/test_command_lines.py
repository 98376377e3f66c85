"""A shell reads from a printed command exactly the arguments that it was built from."""

from __future__ import annotations

import itertools
import os
import subprocess
from pathlib import Path

import pytest

from hsm_pool.cli.common.terminal import escape
from hsm_pool.client.command_lines import Placeholder, command, for_pool, placeholders
from hsm_pool.client.user_directories import unless_selected

_PIECES = ["", "a", "FILE", "é", "$(id)", "`id`", "-a", "\udcff", *" '\"\\\n\t\r\x1b\u202e\xa0*~#!;{"]


def test_a_shell_reads_back_every_value() -> None:
    values = ["".join(pair) for pair in itertools.product(_PIECES, repeat=2)]
    lines = [for_pool(command("mhsm key show --output {}", value), value) for value in values]
    assert all(escape(line) == line for line in lines)
    assert not any(map(placeholders, lines))
    script = "\n".join([r"""mhsm() { printf '%s\0' "$@"; }""", *lines])
    read = subprocess.run(["bash"], input=script.encode(), capture_output=True, check=True).stdout
    expected = [("key", "show", "--output", value, "--data-dir", value) for value in values]
    assert os.fsdecode(read).split("\0")[:-1] == list(itertools.chain(*expected))


@pytest.mark.parametrize(
    ("value", "expected"),
    [(None, ""), (False, ""), ([], ""), (True, " -o"), (0, " -o 0"), (["a", "-b"], " -o a -o -b")],
)
def test_an_option_is_omitted_or_repeated(value: object, expected: str) -> None:
    assert command("mhsm up -o {}", value) == f"mhsm up{expected}"


def test_a_name_with_a_hyphen_follows_all_options() -> None:
    line = for_pool(command("mhsm {} purge {} --yes", ["key"], "-x"), "/a b")
    assert line == "mhsm key purge --yes --data-dir '/a b' -- -x"


@pytest.mark.parametrize(
    "line", ["mhsm help trouble", "mhsm key list --help", "mhsm chaos --data-dir=a", "openssl pkey", "a hint"]
)
def test_the_directory_is_added_only_where_it_is_taken(line: str) -> None:
    assert for_pool(line, "/pool") == line


def test_the_selected_directory_is_not_named(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("MHSM_DATA_DIR", str(tmp_path))
    assert for_pool("mhsm status", unless_selected(tmp_path / "a" / "..")) == "mhsm status"
    assert unless_selected(tmp_path / "a") == tmp_path / "a"


def test_only_placeholders_are_bare_capitals() -> None:
    line = command("mhsm x {} {} --type RSA --assignee client/NAME", "API_KEY", Placeholder("FILE"))
    assert line == "mhsm x 'API_KEY' FILE --type RSA --assignee client/NAME"
    assert placeholders(line) == ["FILE", "NAME"]


def test_each_value_needs_a_word_of_its_own() -> None:
    with pytest.raises(ValueError, match="as a word of its own"):
        command("mhsm key show {}.pem", "a")
