"""The metrics that read files, and the address on which metrics are served."""

from __future__ import annotations

import os
import time
from dataclasses import replace
from types import SimpleNamespace

import pytest
from click.testing import CliRunner

from hsm_pool.cli.pool.up import up_command
from hsm_pool.common.health.member_health import MemberHealth
from hsm_pool.common.network import metrics_address
from hsm_pool.common.settings import FirmwareSettings
from hsm_pool.data_directory import node_settings
from hsm_pool.node.provisioning.layout import NewPool, provision
from hsm_pool.node.provisioning.pki import POOL_VALIDITY, SHORT_VALIDITY
from hsm_pool.partition.observability.check_metrics import CheckCollector
from hsm_pool.partition.runtime import last_backup
from tests.support.up_options import save


@pytest.fixture
def settings(tmp_path):
    provision(tmp_path / "pool", NewPool(attended=False, recoverable_days=7, etcd_binary="", tokens=None))
    return node_settings.partition(tmp_path / "pool", 1)


def collect(settings):
    """Return each sample's value by its label, or by its name if it has none."""
    health = SimpleNamespace(store_members=lambda: (MemberHealth.HEALTHY, MemberHealth.NO_QUORUM))
    families = CheckCollector(SimpleNamespace(settings=settings, health=health)).collect()
    return {
        "".join(each.labels.values()) or each.name: each.value
        for family in families
        for each in family.samples
    }


def test_members_certificates_and_backups_are_reported(settings):
    values = collect(settings)
    assert (values["0"], values["1"], values["mhsm_last_backup_timestamp_seconds"]) == (1, 0, 0)
    assert "root" not in values
    for plane, validity in (("client", SHORT_VALIDITY), ("store", POOL_VALIDITY)):
        assert values[plane] == pytest.approx(time.time() + validity.total_seconds(), abs=3600)
    last_backup.record(settings)
    assert collect(settings)["mhsm_last_backup_timestamp_seconds"] == pytest.approx(time.time(), abs=3600)


def test_a_damaged_repository_counts_as_expired(settings, tmp_path):
    settings = replace(settings, firmware=FirmwareSettings(str(tmp_path), "", ""))
    file = tmp_path / "metadata/1.root.json"
    file.parent.mkdir()
    os.mkfifo(file)
    assert collect(settings)["root"] == 0
    file.unlink()
    for content in ("", "[]", "{}", "[" * 100_000):
        file.write_text(content)
        assert collect(settings)["root"] == 0


def test_loopback_is_always_served_and_other_addresses_only_on_request(settings, tmp_path):
    def hosts():
        return [endpoint.partition(":")[0] for endpoint in metrics_address.endpoints(settings)]

    for address, expected in (
        (None, ["127.0.0.1"]),
        ("0.0.0.0", ["0.0.0.0"]),  # noqa: S104 - nothing is bound
        ("127.0.0.2", ["127.0.0.1", "127.0.0.2"]),
        (None, ["127.0.0.1", "127.0.0.2"]),
        ("127.0.0.1", ["127.0.0.1"]),
    ):
        save(tmp_path / "pool", metrics_address=address)
        assert hosts() == expected
    for content in (b"", b"\xff", b"0" * 1000):
        metrics_address.partition_file(settings).write_bytes(content)
        assert hosts() == ["127.0.0.1"]


@pytest.mark.parametrize("address", ["", "localhost", "127.0.0.1:9100", "::1"])
def test_an_invalid_address_is_rejected(address, tmp_path):
    result = CliRunner().invoke(up_command.up, ["--data-dir", str(tmp_path), "--metrics-address", address])
    assert "must be an IPv4 address" in result.stderr
