"""The routing table that the supervisor writes from a pool's settings."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from unittest.mock import Mock

import pytest

from hsm_pool.cloud import routes
from hsm_pool.cloud import settings as cloud_settings
from hsm_pool.cloud.resource_manager.event_grid.webhooks import Endpoint, WebhookError, allowed_addresses
from hsm_pool.common import settings
from hsm_pool.node.provisioning import ports
from hsm_pool.node.provisioning.layout import NewPool, provision
from hsm_pool.node.supervision import local_cloud


@pytest.mark.parametrize(
    ("options", "allowed"),
    [({}, {"127.0.0.1"}), ({"webhook_hosts": ("app",)}, {"app"}), ({"listen": "127.0.0.2"}, set())],
    ids=["default", "--webhook-host", "--listen"],
)
def test_webhooks_may_use_the_hosts_of_the_settings_but_no_port_of_the_pool(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, options: dict, allowed: set[str]
) -> None:
    directory = tmp_path / "pool"
    provision(directory, NewPool(attended=False, recoverable_days=7, etcd_binary="/etcd"))
    cloud_settings.store(directory, replace(cloud_settings.load(directory), **options))
    monkeypatch.setattr(local_cloud, "_listen", Mock())
    partition = settings.load(settings.PartitionSettings, directory / "nodes/0/partition.json")
    local_cloud.LocalCloud(directory, partition)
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
