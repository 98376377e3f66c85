"""The routing table that the supervisor writes from a pool's settings."""

from __future__ import annotations

import json
import os
import time
from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import pytest

from hsm_pool.cloud.resource_manager.event_grid.webhooks import Endpoint, WebhookError, allowed_addresses
from hsm_pool.cloud.routing import routes
from hsm_pool.common import settings
from hsm_pool.data_directory import cloud_settings
from hsm_pool.node.cloud import local_cloud
from hsm_pool.node.provisioning import ports
from hsm_pool.node.provisioning.layout import NewPool, provision

pytestmark = pytest.mark.exhaustive


@pytest.fixture
def directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setattr(local_cloud, "_listen", Mock())
    provision(tmp_path / "pool", NewPool(attended=False, recoverable_days=7, etcd_binary="/etcd"))
    return tmp_path / "pool"


def start(directory: Path) -> local_cloud.LocalCloud:
    partition = settings.load(settings.PartitionSettings, directory / "nodes/0/partition.json")
    return local_cloud.LocalCloud(directory, partition)


def published_status(directory: Path) -> str:
    (route,) = routes.read(directory / routes.FILE).hsms.values()
    return route.status


def observe(directory: Path, cloud: local_cloud.LocalCloud, state: str) -> None:
    """Let the supervisor read one status report of the controller."""
    file = directory / "fabric/status.json"
    file.write_text(json.dumps({"partitions": [{"state": state, "answering": True}] * 3}))
    os.utime(file, (time.time(), time.time()))  # the file system's clock is coarser
    cloud.reconcile()
    file.unlink()


@pytest.mark.parametrize(("state", "status"), [("SERVING", "active"), ("PROVISIONED", "inactive")])
def test_the_first_pool_keeps_its_status_across_restarts(directory: Path, state: str, status: str) -> None:
    cloud = start(directory)
    assert published_status(directory) == "starting"
    observe(directory, cloud, state)
    for _ in range(2):
        start(directory)
        assert published_status(directory) == status


def test_an_observation_replaces_the_status_from_before_the_restart(directory: Path) -> None:
    observe(directory, start(directory), "SERVING")
    observe(directory, start(directory), "PROVISIONED")
    assert published_status(directory) == "inactive"


@pytest.mark.parametrize("content", ["", "{}", "[]"])
def test_a_damaged_routing_table_is_replaced(directory: Path, content: str) -> None:
    start(directory)
    (directory / routes.FILE).write_text(content)
    start(directory)
    assert published_status(directory) == "starting"


@pytest.mark.parametrize(
    ("options", "allowed"),
    [({}, {"127.0.0.1"}), ({"webhook_hosts": ("app",)}, {"app"}), ({"listen": "127.0.0.2"}, set())],
    ids=["default", "--webhook-host", "--listen"],
)
def test_webhooks_may_use_the_hosts_of_the_settings_but_no_port_of_the_pool(
    directory: Path, options: dict, allowed: set[str]
) -> None:
    cloud_settings.store(directory, replace(cloud_settings.load(directory), **options))
    start(directory)
    table = routes.read(directory / routes.FILE)

    def is_allowed(host: str, port: int | None) -> bool:
        try:
            allowed_addresses(Endpoint.parse(f"http://{host}:{port}"), table, lambda _: ["127.0.0.1"])
        except WebhookError:
            return False
        return True

    assert {host for host in ("127.0.0.1", "app") if is_allowed(host, 8080)} == allowed
    own = {ports.rest_port(directory), *ports.own_ports(directory)}
    assert not [(host, port) for host in allowed for port in own if is_allowed(host, port)]
