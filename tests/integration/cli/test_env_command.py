"""Tests the vault check and the dotenv format of mhsm env."""

from __future__ import annotations

import io
import json
import subprocess
from collections.abc import Callable

import pytest
from click.testing import CliRunner, Result
from dotenv import dotenv_values

from hsm_pool.cli.main import mhsm
from hsm_pool.cli.pool.programs import env_commands
from hsm_pool.cli.pool.programs.dotenv_format import dotenv_line
from tests.support.in_process.pool import InProcessPool


def env(pool: InProcessPool, *options: str) -> Result:
    return CliRunner().invoke(
        mhsm, ["env", "--data-dir", str(pool.directory), *options], catch_exceptions=False
    )


def test_the_vault_must_exist(api_pool: InProcessPool) -> None:
    with api_pool.client("administrator") as client:
        for name in ("kv1", "gone"):
            client.create_vault(name, administrators=["client/application"])
        client.delete_vault("gone")
    found = env(api_pool, "--vault", "kv1")
    assert (found.exit_code, found.stderr) == (0, "")
    assert "export AZURE_KEYVAULT_URL=https://kv1.vault.localhost:" in found.stdout
    for name, expected in (
        ("nosuch", "mhsm vault create nosuch"),
        ("gone", "mhsm vault recover gone"),
        ("a/b", "name"),
    ):
        ended = env(api_pool, "--vault", name)
        assert (ended.exit_code, ended.stdout) == (1, "")
        assert expected in ended.stderr
    assert "https://later.vault" in env(api_pool, "--vault", "later", "--allow-missing").stdout


def test_a_pool_that_is_not_active_only_causes_a_warning(make_api_pool: Callable[..., InProcessPool]) -> None:
    pool = make_api_pool()
    assert (env(pool).exit_code, env(pool).stderr) == (0, "")
    ended = env(pool, "--vault", "kv1")
    assert (ended.exit_code, "https://kv1.vault" in ended.stdout) == (0, True)
    assert ended.stderr.startswith("warning: could not check that vault kv1 exists")


def test_dotenv_has_the_same_variables_as_json(api_pool, monkeypatch):
    monkeypatch.setenv("AZURE_CLIENT_ID", "production")
    ended = env(api_pool, "--dotenv")
    assert dotenv_values(stream=io.StringIO(ended.stdout)) == json.loads(env(api_pool, "--json").stdout)
    assert "AZURE_CLIENT_ID" in ended.stderr
    assert env(api_pool, "--dotenv", "--json").exit_code == 2


def test_dotenv_warns_about_values_that_some_readers_change(capsys):
    """Even in single quotes, dotenv-cli expands variables and env-cmd interprets escape sequences."""
    env_commands._dotenv_lines({"DOLLAR": "pa$word", "PLAIN": "a #b", "ESCAPE": r"a\nb"}, ())
    assert capsys.readouterr().err.endswith("backslash: DOLLAR, ESCAPE\n")


@pytest.mark.parametrize("value", ["", "*", "-Da=b|[::1] -Dc='/a #b/é'", '"$HOME" `id`', "~", r"C:\new"])
def test_dotenv_readers_get_the_value_back(value):
    line = dotenv_line("NAME", value)
    assert dotenv_values(stream=io.StringIO(line)) == {"NAME": value}
    assert subprocess.check_output(["sh", "-c", f'{line}\nprintf %s "$NAME"'], text=True) == value


@pytest.mark.parametrize("value", ["a\nOTHER=b", "${HOME}", "'\"", "a\\", r"\\host"])
def test_dotenv_rejects_a_value_that_would_change(value):
    with pytest.raises(ValueError, match="value of NAME"):
        dotenv_line("NAME", value)
