"""Runs a program behind the guard of ``mhsm run``, but with the sign-in and the URLs that it inherits.

``mhsm vault run`` starts this process, because its own has gRPC's threads, which prevent a user namespace.
"""

from __future__ import annotations

import os
import sys
from contextlib import ExitStack
from pathlib import Path

import click

from hsm_pool.cli.common.options import data_directory_option
from hsm_pool.cli.common.runner import typed_errors
from hsm_pool.cli.pool import cloud_options
from hsm_pool.cli.pool.programs import guard
from hsm_pool.cloud.programs import environment


@click.command()
@data_directory_option
@cloud_options.allow_host_option("")
@cloud_options.isolate_option
@click.argument("command", nargs=-1, required=True, type=click.UNPROCESSED)
@typed_errors
def main(
    data_dir: Path, allowed_hosts: tuple[str, ...], isolate: bool | None, command: tuple[str, ...]
) -> None:
    connection, gateway = cloud_options.running_gateway(data_dir)
    with ExitStack() as stack:
        directory = Path(connection.data_directory)
        network = stack.enter_context(guard.open_network(directory, gateway, allowed_hosts, isolate))
        variables = environment.proxy_and_trust(connection, network.gateway, os.environ)
        code = guard.set_up(stack, network).run(command, {**os.environ, **variables})
    sys.exit(code)


if __name__ == "__main__":
    main()
