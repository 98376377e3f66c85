"""mhsm secret import writes nothing for an invalid file, and reports what it wrote if it stops halfway."""

from __future__ import annotations

import json
import uuid
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner, Result

from hsm_pool.cli.main import mhsm
from hsm_pool.client.errors import CallIndefinite
from hsm_pool.client.pool import Pool
from tests.support.in_process.pool import InProcessPool

SECRETS_OFFICER = "b86a8fe4-44ce-4948-aee5-eccb2c155cd7"


class Vault:
    """A new vault, with its client and the command under test."""

    def __init__(self, pool: InProcessPool, client: Pool) -> None:
        self.pool, self.client, self.name = pool, client, f"v{uuid.uuid4().hex[:12]}"

    def run(self, *arguments: str, text: str = "") -> Result:
        pool_options = ["--vault", self.name, "--data-dir", str(self.pool.directory)]
        return CliRunner().invoke(mhsm, [*arguments, *pool_options], input=text, catch_exceptions=False)

    def import_(self, text: str, *options: str) -> Result:
        return self.run("secret", "import", "--file", "-", *options, text=text)

    def values(self) -> dict[str, list[str]]:
        """Return the values of all versions, by secret name."""
        return {
            secret.name.split("/")[3]: [
                self.client.get_secret(version.name).value.decode()
                for version in self.client.list_secret_versions(secret.name.partition("/versions/")[0])
            ]
            for secret in self.client.list_secrets(self.name)
        }


@pytest.fixture
def vault(api_pool: InProcessPool) -> Iterator[Vault]:
    with api_pool.client() as client, api_pool.client("administrator") as administrator:
        created = Vault(api_pool, client)
        administrator.create_vault(created.name, administrators=["client/application"])
        yield created


def test_a_shortened_value_is_imported_with_a_warning(vault: Vault) -> None:
    done = vault.import_("A=hunter2 #rest")
    assert done.stderr.startswith("warning: standard input: line 1: the text from # on is read as a comment")
    assert "hunter2" not in done.output
    assert vault.values() == {"A": ["hunter2"]}


def test_a_file_is_imported_after_a_dry_run_that_writes_nothing(vault: Vault, tmp_path: Path) -> None:
    vault.import_("db-user=old")
    file = tmp_path / "app.yaml"
    file.write_text("DB_USER: hunter2\nPIN: 0123\nEMPTY: ''\n", encoding="utf-16")
    planned = vault.run("secret", "import", "--file", str(file), "--dry-run")
    assert planned.stdout.splitlines() == [
        f"would import 3 secrets into {vault.name}",
        "  DB-USER  new version",
        "  PIN      new secret",
        "  EMPTY    new secret",
    ]
    assert vault.values() == {"db-user": ["old"]}
    done = vault.run("secret", "import", "--file", str(file), "--json")
    assert vault.values() == {"db-user": ["old", "hunter2"], "PIN": ["0123"], "EMPTY": [""]}
    version = vault.client.get_secret(f"vaults/{vault.name}/secrets/PIN").secret.name.rpartition("/")[2]
    assert json.loads(done.stdout)["secrets"][1] == {
        "name": "PIN",
        "line": 2,
        "existed": False,
        "version": version,
    }
    assert "hunter2" not in done.output


def test_a_problem_in_the_last_line_prevents_every_write(vault: Vault) -> None:
    vault.import_("gone=1")
    vault.run("secret", "delete", "gone")
    assert vault.run("certificate", "create", "web", "--subject", "CN=a", "--key-type", "EC").exit_code == 0
    before = vault.values()
    for line, expected in (
        ('B="hunter2', "standard input: line 2: expected NAME=value"),
        (
            "GONE=hunter2",
            f"soft-deleted; nothing was written\nnext: mhsm secret recover 'GONE' --vault {vault.name}",
        ),
        ("WEB=hunter2", "line 2 (WEB): the name belongs to a certificate; nothing was written"),
    ):
        ended = vault.import_(f"A=1\n{line}\n")
        assert (ended.exit_code, ended.stdout) == (1, "")
        assert expected in ended.stderr
        assert "hunter2" not in ended.stderr
        assert vault.values() == before


def test_a_caller_who_may_set_only_some_secrets_learns_what_was_written(vault: Vault) -> None:
    """The caller cannot list the vault either, which must not prevent the import."""
    with vault.pool.client("administrator") as administrator:
        scope = f"/vaults/{vault.name}/secrets/A"
        administrator.create_role_assignment("client/administrator", SECRETS_OFFICER, scope)
    ended = vault.import_("A=1\nB=2\nC=3", "--as", "administrator")
    assert ended.exit_code == 1
    assert "line 2 (B): not authorized" in ended.stderr
    assert "the first 1 of 3 secrets were written\n" in ended.stderr
    assert vault.values() == {"A": ["1"]}
    assert vault.import_("A=1", "--as", "administrator", "--dry-run").exit_code == 1


@pytest.mark.parametrize(
    ("error", "exit_code"), [(CallIndefinite("no response"), 7), (KeyboardInterrupt(), 130)]
)
def test_a_resumed_import_adds_no_second_version(
    vault: Vault, monkeypatch: pytest.MonkeyPatch, error: BaseException, exit_code: int
) -> None:
    set_secret = Pool.set_secret

    def lose_the_response_for_b(pool: Pool, name: str, value: str, **fields: Any) -> Any:
        written = set_secret(pool, name, value, **fields)
        if name.endswith("/B"):
            raise error
        return written

    with monkeypatch.context() as patched:
        patched.setattr(Pool, "set_secret", lose_the_response_for_b)
        ended = vault.import_("A=1\nB=2\nC=3")
    assert ended.exit_code == exit_code
    assert "the first 1 of 3 secrets were written, and possibly B" in ended.stderr
    assert vault.import_("A=1\nB=2\nC=3", *ended.stderr.split()[-2:]).exit_code == 0
    assert vault.values() == {"A": ["1"], "B": ["2"], "C": ["3"]}
