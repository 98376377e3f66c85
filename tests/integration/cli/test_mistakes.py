"""Common first mistakes get a message that leads to the right command."""

from __future__ import annotations

import uuid
from types import SimpleNamespace

import click
import pytest
from click.testing import CliRunner

from hsm_pool.cli.access.role_commands import _resolve_principal
from hsm_pool.cli.main import mhsm
from hsm_pool.data_directory.development_client import object_id


@pytest.mark.parametrize(
    ("command", "exit_code", "expected"),
    [
        ("stauts", 2, "Did you mean 'status'?"),
        ("keys list", 2, "Did you mean 'key'?"),
        ("secret improt db", 2, "Did you mean 'import'?"),
        ("role assignment craete", 2, "Did you mean 'create'?"),
        ("xyzzy", 2, "No such command 'xyzzy'.\n"),
        ("help csharp", 2, "mhsm help dotnet\n"),
        ("help cermonies", 2, "next: mhsm help ceremonies\n"),
        ("run app.py", 127, "python ./app.py\n"),
        ("run ./app.py", 126, "python ./app.py\n"),
        ("down --data-dir other", 0, "/other was not running\n"),
        ("down --data-dir other", 0, "next: mhsm pools\n"),
    ],
)
def test_suggestion(command, exit_code, expected, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    (tmp_path / "app.py").touch()
    result = CliRunner().invoke(mhsm, command)
    assert result.exit_code == exit_code
    assert expected in result.output


def test_several_files_can_follow_one_officer_option(officers, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    for name, officer in zip("abc", officers, strict=False):
        (tmp_path / name).write_bytes(officer.certificate_der)
    repeated, listed, misplaced = (
        CliRunner().invoke(mhsm, f"security-domain plan --officer a {rest}")
        for rest in ("--officer b --officer c --required 2", "b c --required 2", "b --required 2 c")
    )
    assert (listed.exit_code, listed.output, misplaced.exit_code) == (0, repeated.output, 2)


def test_an_assignee_can_be_the_name_of_a_principal(tmp_path):
    connection = SimpleNamespace(pool_id=uuid.uuid4().hex, token_issuer={"url": ""}, data_directory=tmp_path)
    intern = object_id(connection.pool_id, "intern")
    assert _resolve_principal(connection, "intern") == intern
    for unchanged in ("", "client/intern", intern, intern[1:], intern[:-1]):
        assert _resolve_principal(connection, unchanged) == unchanged
    (tmp_path / "clients").mkdir()
    (tmp_path / "clients/intern.crt").touch()
    with pytest.raises(click.ClickException, match="ambiguous"):
        _resolve_principal(connection, "intern")
