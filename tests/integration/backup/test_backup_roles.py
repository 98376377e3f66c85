"""A nightly job takes and checks a backup, and exports the audit logs, with its own roles."""

from __future__ import annotations

import json

import pytest
from click.testing import CliRunner

from hsm_pool.cli import main
from hsm_pool.cli.audit.audit_commands import audit_group
from hsm_pool.cli.backup.backup_commands import backup_group

pytestmark = pytest.mark.slow


@pytest.fixture
def run(api_pool):
    def invoke(*words, exit_code=0):
        result = CliRunner().invoke(main.mhsm, [*map(str, words), "--data-dir", str(api_pool.directory)])
        assert result.exit_code == exit_code, result.output
        return result

    return invoke


def test_both_backup_roles_can_check_and_only_one_can_restore(run, tmp_path):
    for name in ("backup", "restore"):
        run("client", "create", name)
        role = f"Managed HSM {name.title()} User"
        run("role", "assignment", "create", "--role", role, "--assignee", f"client/{name}")
    run("backup", "create", "--as", "backup", "--output", tmp_path / "backup")
    source = ("--from", tmp_path / "backup")
    for name in ("backup", "restore"):
        checked = run("backup", "check", "--as", name, *source)
        assert "--as backup" not in checked.stderr, "the role cannot run a suggested restore"
        found = run("audit", "query", "--json", "--operation", "CheckRestore", "--caller", f"client/{name}")
        records = map(json.loads, found.stdout.splitlines())
        actions = {action for record in records for action in record["properties"]["checkedActions"]}
        assert actions == {f"Microsoft.KeyVault/managedHsm/{name}/start/action"}

    for command in (("restore", "--yes"), ("restore-key", "any")):
        denied = run("backup", *command, "--as", "backup", *source, exit_code=1)
        assert "not authorized to access Microsoft.KeyVault/managedHsm/restore/" in denied.stderr
    assert "backup/start/action" in run("backup", "check", "--as", "application", *source, exit_code=1).stderr


def test_the_audit_logs_are_exported_as_the_chosen_client(run, tmp_path):
    denied = run("audit", "export", "--as", "application", "--output", tmp_path / "logs", exit_code=1)
    assert "securitydomain/upload/read" in denied.stderr


@pytest.mark.parametrize("command", [*audit_group.commands.values(), *backup_group.commands.values()])
def test_every_command_that_calls_the_pool_takes_a_client(command):
    options = {option for parameter in command.params for option in parameter.opts}
    assert ("--as" in options) == ("--token-file" in options)
