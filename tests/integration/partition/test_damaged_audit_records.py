"""G7: every reader names the damaged audit records, and returns all others."""

from __future__ import annotations

import json
import re

import pytest
from click.testing import CliRunner

from hsm_pool.cli.main import mhsm
from hsm_pool.cli.pool.programs.run_report import explain_denials
from hsm_pool.console.clients import Clients
from hsm_pool.errors import KeyNotFound
from hsm_pool.partition.services.vaults.diagnostics import read_page
from hsm_pool.testing.calls import Calls
from hsm_pool.tools.access_report.logs import Logs
from tests.integration.console import served
from tests.support.audit_damage import DAMAGE
from tests.support.rest_client import RestClient

INTACT = len(DAMAGE)


@pytest.fixture(scope="module")
def calls(api_pool):
    with api_pool.client("administrator") as administrator:
        yield Calls(administrator)


@pytest.fixture(scope="module")
def damaged(api_pool, calls):
    """The indexes of partition 0's damaged records. A request for the key "intact" follows each."""
    with api_pool.client(partition=0) as client:
        for name in ("keys/victim", "keys/intact") * INTACT:
            with pytest.raises(KeyNotFound):
                client.get_key(name)
    assert RestClient(api_pool, name="nobody").call("GET", "/keys/denied").status == 403
    log = api_pool.servers[0].partition.audit.log
    assert log.wait_synced(log.size, 30)
    with log._lock:
        header, *lines = log.file.read_bytes().splitlines(keepends=True)
        indexes = [index for index, line in enumerate(lines) if b"victim" in line]
        for index, damage in zip(indexes, DAMAGE.values(), strict=True):
            lines[index] = damage(lines[index])
        log.file.write_bytes(b"".join([header, *lines]))
    return indexes


def named_in(text):
    return sorted({int(index) for index in re.findall(r"record (\d+) of partition 0 is damaged", text)})


def audit(pool, arguments):
    return CliRunner().invoke(mhsm, ["audit", *arguments.split(), "--data-dir", str(pool.directory)])


@pytest.mark.parametrize(
    "arguments",
    [
        "tail --lines 1000",
        "query",
        "query --key intact",
        "query --operation KeyGet",
        "query --from 2020-01-01",
    ],
)
def test_the_commands(api_pool, damaged, arguments):
    result = audit(api_pool, f"{arguments} --json")
    assert result.exit_code == 6, result.output
    records = map(json.loads, result.stdout.splitlines())
    assert [record["properties"].get("keyName") for record in records].count("intact") == INTACT
    assert named_in(result.stderr) == damaged


def test_verification_and_proofs_fail(api_pool, damaged, tmp_path):
    result = audit(api_pool, f"prove {damaged[0]} --partition 0 --output {tmp_path}/proof.json")
    assert (result.exit_code, named_in(result.stderr)) == (6, damaged[:1])
    assert audit(api_pool, "verify").exit_code == 6


def test_the_report_of_a_run(api_pool, damaged, capsys):
    explain_denials(api_pool.connection, 0, temporary=False)
    errors = capsys.readouterr().err
    assert "a request to the Managed HSM was denied" in errors
    assert named_in(errors) == damaged


def test_the_access_report(api_pool, damaged):
    gaps = []
    with api_pool.client("administrator") as administrator:
        logs = Logs(administrator, gaps.append)
        logs.select("2020-01-01T00:00:00.000Z", "")
        assert [record.object_id for record in logs.read(lambda _: None)].count("intact") == INTACT
    assert (named_in(str(gaps)), len(gaps)) == (damaged, len(damaged))


def test_the_diagnostic_feed(api_pool, damaged):
    trail = api_pool.servers[0].partition.audit
    page = read_page(trail.log, "", "", "", trail.reader)
    assert [record["properties"].get("keyName") for record in page["records"]].count("intact") == INTACT
    assert (page["damaged"], page["lost"], page["more"]) == (damaged, len(damaged), False)


def test_the_calls_fixture(calls, damaged):
    with pytest.warns(UserWarning, match="is damaged") as caught:
        assert len(calls.find(name="intact")) == INTACT
    assert named_in(str([warning.message for warning in caught])) == damaged


def test_the_console(api_pool, damaged):
    with served.in_thread(Clients(api_pool.directory)) as link:
        visitor = served.Visitor(link)
        page = visitor.get("/requests?key=intact").text
        assert (page.count('href="/requests/0/'), named_in(page)) == (INTACT, damaged[:5])
        assert named_in(visitor.get(f"/requests/0/{damaged[0]}").text) == damaged[:1]
