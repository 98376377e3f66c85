"""The option ``--rest-formats`` of ``mhsm up``."""

from __future__ import annotations

from pathlib import Path

import click

from hsm_pool.cli.common.terminal import echo
from hsm_pool.common.azure import rest_formats
from hsm_pool.node.provisioning import stored_rest_formats

option = click.option(
    "--rest-formats",
    type=click.Choice(rest_formats.CHOICES),
    help="Formats of the REST responses to key release and secure unwrap (mhsm help key-release). The choice "
    "is saved for later starts. The default is azure, or 1.1 for a pool from that release or earlier.",
)


def notify_if_unset(directory: Path) -> None:
    if stored_rest_formats.load(directory) is None:
        echo(
            "notice: key release and secure unwrap use the REST formats of 1.1, which Microsoft's clients "
            "cannot read. To choose, start the pool with --rest-formats azure or --rest-formats 1.1",
            err=True,
        )
