"""Starts a user's program so that it reaches the pool and the allowed hosts, but not the real Azure.

Every command that starts such a program uses this module. The proxy variables lead to the gateway, which
applies the list of allowed hosts. The kernel stops a client that ignores them (isolation.md).
"""

from __future__ import annotations

import os
import signal
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Final

import click

from hsm_pool.cli.common.exit_codes import UNREACHABLE, fail
from hsm_pool.cli.common.terminal import echo
from hsm_pool.cli.pool.programs import child_process
from hsm_pool.cli.pool.programs.network_options import inherited_proxies, own_gateway
from hsm_pool.client.connection import GatewayConnection
from hsm_pool.cloud.isolation import destinations, pool_ports, web_ports
from hsm_pool.cloud.programs import network_variables
from hsm_pool.cloud.routing import rejections, routes, run_addresses
from hsm_pool.cloud.routing.private_network import Origin

_PORTS_HINT: Final = (
    "direct connections to ports 80 and 443 were blocked{sudo}. If the program failed for that reason, pass "
    "--isolate to redirect them, or --no-isolate to permit them (mhsm help isolation)"
)
_NAMESPACE_HINT: Final = (
    "direct connections were blocked, also to this machine's servers. If the program failed for that reason, "
    "pass --allow-host HOST:PORT, or --no-isolate to permit all (mhsm help isolation)"
)


def check_hosts(allowed_hosts: tuple[str, ...], isolate: bool | None) -> None:
    """Raise a usage error for a pattern that has no effect with ``--isolate``."""
    try:
        destinations.check_patterns(allowed_hosts if isolate else ())
    except ValueError as error:
        raise click.BadParameter(str(error), param_hint="'--allow-host'") from None


def report(message: str) -> None:
    with suppress(OSError):
        echo(f"mhsm: {message}", err=True)


@dataclass(frozen=True, slots=True)
class Network:
    """What one command's program may reach.

    Attributes:
        directory: The first pool's data directory.
        gateway: The pool's gateway, or one that was started for this command.
        isolate: True for ``--isolate``, False for ``--no-isolate``, and None by default.
        source: The address from which this command connects to the pool; see ``run_addresses``.
    """

    directory: Path
    gateway: GatewayConnection
    allowed_hosts: tuple[str, ...]
    isolate: bool | None
    origin: Origin | None
    region: str
    source: str


@contextmanager
def open_network(
    directory: Path,
    gateway: GatewayConnection,
    allowed_hosts: tuple[str, ...],
    isolate: bool | None,
    origin: Origin | None = None,
    region: str = "",
) -> Iterator[Network]:
    """Yield a command's network. It has a separate gateway if the pool's own does not suit it."""
    with ExitStack() as stack:
        source = stack.enter_context(run_addresses.register(directory, allowed_hosts))
        proxies = inherited_proxies(directory, allowed_hosts, with_http=isolate is not False)
        if allowed_hosts or origin or region or proxies:
            url = stack.enter_context(own_gateway(directory, allowed_hosts, origin, region, proxies, source))
            endpoint = url + routes.MANAGED_IDENTITY_PATH if origin else gateway.identity_endpoint
            gateway = replace(gateway, proxy_url=url, identity_endpoint=endpoint)
        yield Network(directory, gateway, allowed_hosts, isolate, origin, region, source)


@dataclass(frozen=True, slots=True)
class Guard:
    """Runs the program.

    Attributes:
        mask: The signal mask that this process had, and that the program gets.
        ruleset: The Landlock ruleset for the program, if any.
        hint: Printed if the program fails.
    """

    network: Network
    mask: set[signal.Signals]
    ruleset: int | None = None
    hint: str = ""

    def run(self, command: Sequence[str], variables: Mapping[str, str]) -> int:
        """Return the command's exit code, as a shell reports it."""
        if self.network.isolate is not False:
            variables = network_variables.guarded(variables, self.network.gateway.proxy_url)
        code = child_process.run(command, variables, self.mask, self._restrict)
        if self.hint and child_process.is_failure(code):
            report(self.hint)
        return code

    def _restrict(self) -> str:
        if self.ruleset is None or web_ports.restrict(self.ruleset):
            return ""
        return "Landlock cannot block the program's direct connections; pass --isolate or --no-isolate"


def set_up(stack: ExitStack, network: Network) -> Guard:
    """Block direct connections with the first method that works, or exit. No thread may be running."""
    mask = child_process.block_signals()
    if network.isolate is None:
        # Landlock would also cut the program off from a pool on one of those ports.
        uses_web_port = web_ports.PORTS & pool_ports.read(network.directory, network.gateway.proxy_url)
        ruleset = None if uses_web_port else web_ports.create_ruleset()
        if ruleset is not None:
            stack.callback(os.close, ruleset)
            _watch_gateway(stack, network)
            hint = _PORTS_HINT.format(sudo=", and so was sudo" if os.geteuid() else "")
            return Guard(network, mask, ruleset, hint)
    if network.isolate is False or (network.isolate is None and _may_run_without_namespace()):
        _watch_gateway(stack, network)
        return Guard(network, mask)
    _enter_namespace(stack, network)
    return Guard(network, mask, hint="" if network.isolate else _NAMESPACE_HINT)


def _may_run_without_namespace() -> bool:
    from hsm_pool.cloud.isolation import namespaces  # slow to import

    return not namespaces.has_route_out() and not namespaces.are_permitted()


def _watch_gateway(stack: ExitStack, network: Network) -> None:
    try:
        stack.enter_context(rejections.report_rejections(network.gateway.proxy_url, report))
    except OSError:
        fail(f"the gateway at {network.gateway.proxy_url} does not respond", "mhsm status", UNREACHABLE)


def _enter_namespace(stack: ExitStack, network: Network) -> None:
    """Move this thread, and so the program that it starts, into an isolated network, or exit on error."""
    from hsm_pool.cloud.isolation import namespaces  # slow to import
    from hsm_pool.cloud.isolation.network import isolated

    try:
        namespaces.acquire_privileges()  # must precede the first thread
        _watch_gateway(stack, network)  # its thread stays outside
        stack.enter_context(
            isolated(
                network.directory,
                network.gateway.proxy_url,
                network.allowed_hosts,
                report,
                network.origin,
                network.region,
                network.source,
            )
        )
    except namespaces.IsolationFailed as error:
        if network.isolate:
            fail(f"--isolate {error}", f"{error.advice}\nmhsm help isolation".strip())
        fail(
            f"the program could reach the real Azure: Landlock cannot block that here, and mhsm {error}",
            f"{error.advice}\nto run it anyway, pass --no-isolate\nmhsm help isolation".strip(),
        )
