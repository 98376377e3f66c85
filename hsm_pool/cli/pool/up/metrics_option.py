"""The option ``--metrics-address`` of ``mhsm up``."""

from __future__ import annotations

import socket

import click

from hsm_pool.common.settings import is_address


def _check(_context: click.Context, _parameter: click.Parameter, address: str | None) -> str | None:
    if address is None:
        return None
    if not is_address(address):
        raise click.BadParameter("must be an IPv4 address without a port")
    try:
        with socket.socket() as probe:
            probe.bind((address, 0))
    except OSError:
        raise click.BadParameter("must be an address of this machine, or 0.0.0.0") from None
    return address


option = click.option(
    "--metrics-address",
    metavar="ADDRESS",
    callback=_check,
    help="IPv4 address on which metrics are served besides 127.0.0.1, without TLS or authentication.",
)
