"""Handles the gateway proxy options of ``mhsm up``.

It also waits for the additional Managed HSMs that programs have created through the simulated Azure Resource
Manager (ARM) API.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from typing import Any, Final, TypeVar

import click

from hsm_pool import limits
from hsm_pool.cli.common.exit_codes import fail
from hsm_pool.cli.common.terminal import echo
from hsm_pool.cli.pool import cloud_options, start_failures
from hsm_pool.cli.pool.pool_settings import require_stopped
from hsm_pool.cloud import routes
from hsm_pool.cloud import settings as cloud_settings
from hsm_pool.node.provisioning import ports

F = TypeVar("F", bound=Callable[..., Any])
_HOST_LISTS: Final = ("allowed_hosts", "webhook_hosts")
OPTIONS: Final[tuple[str, ...]] = ("name", "listen", "proxy_port", *_HOST_LISTS, "managed_hsms_max")
"""The fields of the cloud settings that ``mhsm up`` options can set."""
NO_GATEWAY: Final = (
    "--name, --listen, --proxy-port, --allow-host, --webhook-host and --managed-hsms-max need a pool that "
    "runs on one machine and has the development issuer"
)
_WAIT_SECONDS: Final = 90.0
_POLL_SECONDS: Final = 0.1


def options(function: F) -> F:
    """Add --name, --listen, --proxy-port, --allow-host, --webhook-host and --managed-hsms-max."""
    for option in (
        click.option(
            "--managed-hsms-max",
            type=click.IntRange(0, limits.MANAGED_HSMS_MAX),
            default=limits.MANAGED_HSMS_DEFAULT,
            show_default=True,
            metavar="N",
            help="Maximum number of additional Managed HSMs that programs may create through Resource "
            "Manager. Each runs as a separate pool.",
        ),
        click.option(
            "--webhook-host",
            "webhook_hosts",
            metavar="PATTERN",
            multiple=True,
            callback=cloud_options.checked_patterns,
            help="Host that may receive vault events, as HOST or HOST:PORT; repeatable. Replaces the saved "
            "list; the value none clears it. Without a list, only loopback may, and no host if the pool "
            "listens on another address.",
        ),
        cloud_options.allow_host_option("Replaces the saved list; the value none clears it."),
        click.option(
            "--proxy-port",
            type=click.IntRange(1024, ports.PORT_MAX),
            metavar="PORT",
            help="Port of the gateway, the proxy for Azure's host names. It is saved for later starts. By "
            "default the pool chooses a free port and keeps it.",
        ),
        click.option(
            "--listen",
            metavar="ADDRESS",
            callback=_checked_address,
            help="IPv4 address on which the REST API and the gateway proxy listen in addition to "
            "127.0.0.1; 0.0.0.0 for all. It is saved for later starts. The gateway then forwards no "
            "requests to other hosts.",
        ),
        click.option(
            "--name",
            callback=cloud_options.checked_hsm_name,
            help="Name of the Managed HSM, which mhsm run serves as NAME.managedhsm.azure.net. It is saved "
            "for later starts.",
        ),
    ):
        function = option(function)
    return function


def _checked_address(_context: click.Context, _parameter: click.Parameter, given: str | None) -> str | None:
    if given is None:
        return None
    address = cloud_settings.LOOPBACK if given == "localhost" else given
    try:
        cloud_settings.check_listen_address(address)
    except ValueError as error:
        raise click.BadParameter(str(error)) from None
    if ports.first_foreign([f"{address}:0"]):
        raise click.BadParameter(f"{address} is not an address of this machine")
    return address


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
