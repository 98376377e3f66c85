"""The rules in deploy/alerts.yml, on simulated series with promtool and on a real pool with Prometheus."""

from __future__ import annotations

import http.client
import json
import re
import shutil
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from urllib.parse import urlencode, urlsplit

import pytest
import yaml

from hsm_pool.node import readiness
from tests.support.loopback_machines import ALL, LoopbackMachines
from tests.support.reserved_ports import reserved_ports
from tests.support.running_pool import ROOT, until

pytestmark = [pytest.mark.full, pytest.mark.slow, pytest.mark.needs("prometheus")]

PROGRAMS = ROOT / ".programs/prometheus/usr/bin"
RULES = ROOT / "deploy/alerts.yml"
DAY = 86400
SERVING = 'mhsm_partition_state{state="serving"}'
QUARANTINED = 'mhsm_partition_state{state="quarantined"}'
LEASE = "mhsm_lease_remaining_seconds"
MEMBERS = [f'mhsm_store_member_healthy{{member="{index}"}}' for index in ALL]
CLOCK = "mhsm_time_seconds"
CERTIFICATE = "mhsm_certificate_expiry_timestamp_seconds"
TIMESTAMP = 'mhsm_firmware_expiry_timestamp_seconds{role="timestamp"}'
TUF_ROOT = 'mhsm_firmware_expiry_timestamp_seconds{role="root"}'
BACKUP = "mhsm_last_backup_timestamp_seconds"
# A number is a constant series, and a string is in promtool's notation. Its clock starts at 0.
HEALTHY = {
    "up": 1,
    SERVING: 1,
    QUARANTINED: 0,
    LEASE: 2,
    "mhsm_standby": 0,
    **dict.fromkeys(MEMBERS, 1),
    CLOCK: "0+60x70",
    "mhsm_store_in_use_bytes": 59,
    "mhsm_store_quota_bytes": 100,
    "mhsm_store_full": 0,
    "mhsm_auto_heal_blocked": 0,
    "mhsm_rescue_due_timestamp_seconds": 0,
    CERTIFICATE: 31 * DAY,
    TIMESTAMP: 3 * DAY,
    TUF_ROOT: 31 * DAY,
    BACKUP: -DAY,
}
OFF = dict.fromkeys(HEALTHY, "_") | {"up": 0}
ISOLATED = dict.fromkeys([LEASE, *MEMBERS], 0)
OLD_BACKUP = {BACKUP: -2 * DAY}
ONE_LOST = 'MhsmPartitionUnavailable{instance="0"}'
MEMBER_LOST = 'MhsmStoreMemberDown{member="0"}'
# The changes at partition 0, the changes at the other two, and all alerts that must fire.
CASES = {
    "healthy": ({}, {}, []),
    "idle": ({LEASE: 0, "mhsm_standby": 1}, {LEASE: 0, "mhsm_standby": 1}, []),
    "election": (dict.fromkeys(ISOLATED, "1x69 0"), dict.fromkeys(ISOLATED, "1x69 0"), []),
    "restart": ({LEASE: "1x69 0"}, {MEMBERS[0]: "1x69 0"}, []),
    "drained": ({SERVING: 0}, {}, [ONE_LOST]),
    "dead member": ({MEMBERS[0]: 0}, {MEMBERS[0]: 0}, [MEMBER_LOST]),
    "machine off": (OFF, {MEMBERS[0]: 0}, [ONE_LOST, MEMBER_LOST]),
    "machine isolated": (ISOLATED, {MEMBERS[0]: 0}, [ONE_LOST, MEMBER_LOST]),
    "two machines off": (ISOLATED, OFF, ["MhsmQuorumLost", "MhsmPoolUnavailable"]),
    "all machines off": (OFF, OFF, ["MhsmPoolUnavailable"]),
    "quarantine": ({SERVING: 0, QUARANTINED: 1}, {}, [ONE_LOST, 'MhsmPartitionQuarantined{instance="0"}']),
    "blocked healing": ({}, {"mhsm_auto_heal_blocked": 1}, ["MhsmAutoHealBlocked"]),
    "rescue": ({"mhsm_rescue_due_timestamp_seconds": 7 * DAY}, {}, ["MhsmRescueAnnounced"]),
    "patch": ({"mhsm_auto_heal_blocked": "0x65 1x4"}, {}, []),
    "fast clock": ({CLOCK: "7200+60x70"}, {}, ['MhsmClockWrong{instance="0"}']),
    "slow clock": ({CLOCK: "-2+60x70"}, {}, ['MhsmClockWrong{instance="0"}']),
    "wrong clock at Prometheus": ({CLOCK: "9+60x70"}, {CLOCK: "9+60x70"}, []),
    "filling store": ({"mhsm_store_in_use_bytes": 61}, {}, ['MhsmStoreFilling{instance="0"}']),
    "full file": ({"mhsm_store_full": 1}, {}, ['MhsmStoreFilling{instance="0"}']),
    "certificate": ({CERTIFICATE: 29 * DAY}, {}, ['MhsmCertificateExpiring{instance="0"}']),
    "timestamp": ({TIMESTAMP: DAY}, {}, ['MhsmFirmwareRepositoryExpiring{role="timestamp"}']),
    "root": ({}, {TUF_ROOT: 29 * DAY}, ['MhsmFirmwareRepositoryExpiring{role="root"}']),
    "old backup": (OLD_BACKUP, OLD_BACKUP, ["MhsmBackupOld"]),
    "backup of a replaced partition": ({BACKUP: "0 stale"}, OLD_BACKUP, []),
}


def split(series):
    name, _, labels = series.removesuffix("}").partition("{")
    return name, labels


def input_series(job, partitions):
    for index, changes in enumerate(partitions):
        for series, value in (HEALTHY | changes).items():
            name, labels = split(series)
            values = value if isinstance(value, str) else f"{value}+0x70"
            yield {"series": f'{name}{{job="{job}",instance="{index}",{labels}}}', "values": values}


def promtool(*arguments):
    done = subprocess.run([PROGRAMS / "promtool", *arguments], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


def test_every_alert_has_a_case_and_a_remedy():
    promtool("check", "config", ROOT / "deploy/prometheus.yml")
    alerts = set(re.findall(r"alert: (\w+)", RULES.read_text()))
    assert {split(alert)[0] for _, _, expected in CASES.values() for alert in expected} == alerts
    assert set(re.findall(r"`(Mhsm\w+)`", (ROOT / "docs/reference/monitoring.md").read_text())) == alerts


@pytest.mark.parametrize("case", CASES)
def test_exactly_the_expected_alerts_fire(case, tmp_path):
    first, others, alerts = CASES[case]
    series = [*input_series("mhsm", [first, others, others])]
    series += [*input_series("mhsm-healthy", [{}] * 3), *input_series("unrelated", [OFF])]
    firing = {
        "expr": 'count by (alertname, job, instance, member, role) (ALERTS{alertstate="firing"})',
        "eval_time": "70m",
        "exp_samples": [
            {"labels": f'{{job="mhsm",alertname="{name}",{labels}}}', "value": 1}
            for name, labels in map(split, alerts)
        ],
    }
    test = {"interval": "1m", "input_series": series, "promql_expr_test": [firing]}
    (tmp_path / "test.yml").write_text(yaml.safe_dump({"rule_files": [str(RULES)], "tests": [test]}))
    promtool("test", "rules", tmp_path / "test.yml")


@contextmanager
def prometheus(directory, targets):
    """Run Prometheus with the shipped rules, and yield a function that evaluates an expression."""
    config = yaml.safe_load((ROOT / "deploy/prometheus.yml").read_text())
    config["scrape_configs"][0]["static_configs"] = [{"targets": targets}]
    (directory / "prometheus.yml").write_text(yaml.safe_dump(config))
    shutil.copy(RULES, directory)
    endpoint = f"127.0.0.1:{reserved_ports(1)[0]}"

    def query(expression):
        with closing(http.client.HTTPConnection(endpoint, timeout=60)) as connection:
            try:
                connection.request("GET", f"/api/v1/query?{urlencode({'query': expression})}")
            except ConnectionRefusedError:
                return []
            response = connection.getresponse()
            if response.status == 503:  # still starting
                return []
            return [sample["metric"] for sample in json.load(response)["data"]["result"]]

    options = ["--config.file=prometheus.yml", "--storage.tsdb.path=data", f"--web.listen-address={endpoint}"]
    with subprocess.Popen([PROGRAMS / "prometheus", "--log.level=warn", *options], cwd=directory) as server:
        try:
            yield query
        finally:
            server.kill()


def start_with_metrics(machines):
    """Start the machines, each with metrics on its own address, and return the endpoints that they print."""

    def start(index):
        options = f"--json --metrics-address 127.0.0.{index + 1} --data-dir {machines.directory(index)}"
        (url,) = json.loads(machines.run(f"mhsm up {options}").stdout)["metrics"]
        assert urlsplit(url).hostname == f"127.0.0.{index + 1}"
        return urlsplit(url).netloc

    machines.running.update(ALL)
    with ThreadPoolExecutor() as executor:
        return list(executor.map(start, ALL))


@pytest.mark.pool
@pytest.mark.independent
def test_prometheus_reports_a_dead_member_and_then_a_lost_quorum(tmp_path):
    with LoopbackMachines(tmp_path) as machines:
        machines.run("mhsm firmware new-repository --output firmware --keys-output firmware-keys")
        machines.create(f"--firmware-repository {tmp_path / 'firmware'}")
        targets = start_with_metrics(machines)
        machines.activate()
        with prometheus(tmp_path, targets) as query:

            def await_result(expression):
                began = time.monotonic()
                result = until(lambda: query(expression), 180, lambda: f"{expression}: {query('ALERTS')}")
                print(f"{expression}: {time.monotonic() - began:.0f} s")
                return result

            await_result('ALERTS{alertname="MhsmBackupOld"}')
            machines.use("mhsm backup create --output backup")
            await_result("sum(instance:mhsm_partition_available) == 3 and absent(ALERTS)")
            assert [series for series in HEALTHY if len(query(series)) < 3] == []

            machines.run(f"mhsm kill 1 --what store --signal STOP --data-dir {machines.directory(1)}")
            (alert,) = await_result('ALERTS{alertstate="firing"}')
            assert (alert["alertname"], alert["member"]) == ("MhsmStoreMemberDown", "1")
            until(lambda: not readiness.problems(machines.directory(1)), 60, "readiness on loopback")

            machines.power_off(2)
            await_result('ALERTS{alertstate="firing",alertname="MhsmQuorumLost"}')
