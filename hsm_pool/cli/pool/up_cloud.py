"""Handles the gateway proxy options of ``mhsm up``.

It also waits for the additional Managed HSMs that programs have created through the simulated Azure Resource
Manager (ARM) API.
"""

from __future__ import annotations

import time
from dataclasses import replace
from pathlib import Path
from typing import Any, Final

from hsm_pool.cli.common.exit_codes import fail
from hsm_pool.cli.common.terminal import echo
from hsm_pool.cli.pool import start_failures
from hsm_pool.cli.pool.pool_settings import require_stopped
from hsm_pool.cloud import routes
from hsm_pool.cloud import settings as cloud_settings
from hsm_pool.node.provisioning import ports

_HOST_LISTS: Final = ("allowed_hosts", "webhook_hosts")
NO_GATEWAY: Final = (
    "--name, --listen, --proxy-port, --allow-host, --webhook-host and --managed-hsms-max need a pool that "
    "runs on one machine and has the development issuer"
)
_WAIT_SECONDS: Final = 90.0
_POLL_SECONDS: Final = 0.1


def refuse_hosted(directory: Path) -> None:
    """Exit with an error if the pool in ``directory`` is hosted by another pool.

    A hosted pool is one that a program created through the other pool's simulated Azure Resource Manager API.
    It starts and stops together with its host, and cannot be started or stopped separately.
    """
    if cloud_settings.load(directory).hosted:
        first = directory.absolute().parents[1]
        fail(f"this pool starts and stops with the pool in {first}", "run the command with that --data-dir")


def store_choices(directory: Path, chosen: dict[str, Any]) -> None:
    """Save the gateway proxy options given to ``mhsm up``. Exit with an error if the pool cannot use them."""
    if not chosen:
        return
    if not cloud_settings.is_supported(directory):
        fail(NO_GATEWAY, "mhsm up")
    chosen = chosen | {name: () for name in _HOST_LISTS if chosen.get(name) == ("none",)}
    stored = cloud_settings.load(directory)
    wanted = replace(stored, **chosen)
    if wanted == stored:
        return
    if wanted.is_exposed and wanted.allowed_hosts:
        fail(
            f"the gateway cannot forward to other hosts while it listens on {wanted.listen}",
            "mhsm up --allow-host none\nmhsm up --listen 127.0.0.1\nmhsm run --allow-host PATTERN -- COMMAND",
        )
    require_stopped(directory)
    if wanted.name and cloud_settings.hosted_directory(directory, wanted.name).exists():
        fail(f"--name: another Managed HSM is named {wanted.name}", "choose another name")
    if wanted.proxy_port != stored.proxy_port:
        if wanted.proxy_port in {*ports.own_ports(directory), ports.rest_port(directory)}:
            fail(f"--proxy-port: the pool already uses port {wanted.proxy_port}", "choose another port")
        if taken := ports.first_taken([f"127.0.0.1:{wanted.proxy_port}"]):
            fail(f"--proxy-port: {start_failures.explain_port_in_use(taken)[0]}", "choose another port")
    cloud_settings.store(directory, wanted)


def await_hosted_pools(directory: Path, first_pool_name: str) -> None:
    """Wait for the additional Managed HSMs to start, and print a warning for each one that does not.

    These are the HSMs that programs have created through this pool's simulated Azure Resource Manager API.
    """
    deadline, announced = time.monotonic() + _WAIT_SECONDS, False
    while True:
        hsms = routes.read(directory / routes.FILE).hsms
        others = {name: hsm.status for name, hsm in hsms.items() if name != first_pool_name.lower()}
        starting = [name for name, status in others.items() if status == "starting"]
        if not starting or time.monotonic() > deadline:
            break
        if not announced:
            announced = True
            echo(f"waiting for the other Managed HSMs: {', '.join(starting)}", err=True)
        time.sleep(_POLL_SECONDS)
    for name, status in others.items():
        if status in {"starting", "failed"}:
            log = cloud_settings.hosted_directory(directory, name).with_name(f"{name}.log")
            echo(f"warning: the Managed HSM {name} has not started; see {log}", err=True)
