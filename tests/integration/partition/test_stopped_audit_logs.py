"""G7: ``mhsm audit query`` and ``export`` read a stopped pool's directory as they read a running pool."""

from __future__ import annotations

import json
import os
import re
import shlex
import shutil

import pytest
from click.testing import CliRunner

from hsm_pool.cli.main import mhsm
from hsm_pool.client import calls
from tests.support.running_pool import until

pytestmark = pytest.mark.slow
FILTERS = (
    "--key leaked",
    "--operation KeyUpdate --partition 1",
    "--caller client/application --result Success",
    "--key leaked --from 2020-01-01 --until 2999-01-01T10:00Z",
    "--key leaked --until 2020-01-01",
    "--key leaked --limit 2",
    "--from yesterday",
)


def audit(directory, command):
    return CliRunner().invoke(mhsm, ["audit", *command.split(), f"--data-dir={directory}"])


def results(directory):
    done = {each: audit(directory, f"query --json {each}") for each in FILTERS}
    return {each: (result.exit_code, result.stdout) for each, result in done.items()}


@pytest.fixture(scope="module")
def served(api_pool):
    """The results of the queries while the pool runs."""
    with api_pool.client() as client:
        client.create_key("leaked", key_type="EC", curve="P-256")
        client.update_key("leaked", key_attributes=calls.attributes(enabled=False))
    query = "query --operation KeyUpdate"
    until(
        lambda: audit(api_pool.directory, query).stdout.count("leaked") == 3, 60, "all logs have the change"
    )
    found = results(api_pool.directory)
    api_pool.down()
    (api_pool.directory / "connection.json").unlink()  # as a supervisor does
    return found


@pytest.fixture
def stopped(api_pool, served, tmp_path):
    return shutil.copytree(api_pool.directory, tmp_path / "lost")


def test_each_filter_finds_what_the_running_pool_found(stopped, served):
    assert results(stopped) == served
    assert "KeyUpdate" in audit(stopped, "query --format azure").stdout


def test_an_export_verifies_unless_a_log_is_missing(stopped, tmp_path):
    assert audit(stopped, f"export --output {tmp_path}/whole").exit_code == 0
    assert audit(stopped, f"verify {tmp_path}/whole").exit_code == 0
    shutil.rmtree(stopped / "nodes/0")
    exported = audit(stopped, f"export --output {tmp_path}/partial --json")
    assert (exported.exit_code, json.loads(exported.stdout)["missing_partitions"]) == (5, [0])
    assert "add --partition 1 --partition 2" in exported.stderr
    chosen = audit(stopped, f"export --output {tmp_path}/chosen --partition 2 --json")
    assert (chosen.exit_code, json.loads(chosen.stdout)["missing_partitions"]) == (0, [0, 1])
    assert audit(stopped, f"verify {tmp_path}/partial").exit_code == 5
    assert audit(stopped, "query --partition 0").exit_code == 5


def test_a_query_without_a_log_prints_the_rest_and_a_command_that_succeeds(stopped):
    shutil.rmtree(stopped / "nodes/0")
    partial = audit(stopped, "query --operation KeyUpdate")
    assert (partial.exit_code, partial.stdout.count("leaked")) == (5, 2)
    again = CliRunner().invoke(mhsm, shlex.split(partial.stderr.rpartition("next: mhsm ")[2]))
    assert (again.exit_code, again.stdout) == (0, partial.stdout)


def test_an_export_is_verified_only_against_a_root_from_elsewhere(stopped, tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    assert audit(stopped, "export --output export").exit_code == 0
    on_a_laptop = audit(tmp_path / "none", "verify export --json")
    assert (on_a_laptop.exit_code, json.loads(on_a_laptop.stdout)["ok"]) == (5, False)
    shutil.copy(stopped / "pki/owner-root.crt", tmp_path)
    for command in re.findall("next: mhsm (.*)", on_a_laptop.stderr):
        assert CliRunner().invoke(mhsm, shlex.split(command)).exit_code == 0
    assert "--owner-root" in on_a_laptop.stderr
    assert "--integrity-only" in on_a_laptop.stderr
    shutil.copy(stopped / "pki/platform-root.crt", stopped / "pki/owner-root.crt")  # now it is a forgery
    assert audit(stopped, "verify export").exit_code == 6


def test_what_cannot_be_read_is_named(stopped):
    shutil.rmtree(stopped / "nodes/0")
    (log,) = stopped.glob("nodes/1/audit/records-*")
    log.write_bytes(log.read_bytes().replace(b'"operationName":"KeyUpdate', b'"operationName":"\0'))
    os.mkfifo(stopped / "nodes/2/audit/records-0000000000009999.jsonl")
    done = audit(stopped, "query --operation KeyUpdate")
    assert done.stdout.count("leaked") == 1
    for warning in (
        "partition 0 could not be read",
        "of partition 1 is damaged",
        "partition 2 is incomplete",
    ):
        assert warning in done.stderr
