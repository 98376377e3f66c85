"""mhsm vault run distinguishes a denied namespace from a program that fails."""

from __future__ import annotations

from contextlib import nullcontext
from pathlib import Path
from types import SimpleNamespace

import pytest
from click.testing import CliRunner, Result

from hsm_pool.cli.common.options import CommonOptions
from hsm_pool.cli.vaults import vault_run_command

_WORKS = 'while [ "$1" != true ] && [ "$1" != /bin/sh ]; do shift; done; exec "$@"'


@pytest.fixture(autouse=True)
def machine(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A machine that does not resolve the names of two vaults; its programs are in tmp_path."""
    pool = SimpleNamespace(list_vaults=lambda: [SimpleNamespace(name="kv1")])
    monkeypatch.setattr(CommonOptions, "connect", lambda _: nullcontext(pool))
    monkeypatch.setattr(vault_run_command, "can_resolve", lambda _: False)
    monkeypatch.setenv("PATH", str(tmp_path))


def run(directory: Path, unshare: str | None, script: str) -> Result:
    for name, body in (("unshare", unshare), ("true", "")):
        if body is not None:
            (directory / name).write_text(f"#!/bin/sh\n{body}\n")
            (directory / name).chmod(0o755)
    return CliRunner().invoke(
        vault_run_command.run, ["--no-isolate", "--name", "kv2", "--", "/bin/sh", "-c", script]
    )


@pytest.mark.parametrize(
    ("unshare", "reason"),
    [
        ("echo 'unshare: unshare failed: Operation not permitted' >&2; exit 1", "Operation not permitted"),
        ("echo 'mount: /etc/hosts: permission denied.' >&2; exit 32", "permission denied"),
        ("exit 126", "exited with 126"),
        (None, "unshare is not installed"),
    ],
)
def test_a_denied_namespace_gives_advice(tmp_path: Path, unshare: str | None, reason: str) -> None:
    failed = run(tmp_path, unshare, "exit 0")
    assert failed.exit_code == 1
    assert reason in failed.stderr
    assert "127.0.0.1 kv1.vault.localhost kv2.vault.localhost" in failed.stderr
    assert "--add-host kv2.vault.localhost:127.0.0.1" in failed.stderr


@pytest.mark.parametrize(
    ("script", "code"), [("exit 0", 0), ("exit 1", 1), ("exit 126", 126), ("kill $$", 143)]
)
def test_the_exit_code_of_the_program_is_passed_on(tmp_path: Path, script: str, code: int) -> None:
    ended = run(tmp_path, _WORKS, script)
    assert (ended.exit_code, ended.stderr) == (code, "")
