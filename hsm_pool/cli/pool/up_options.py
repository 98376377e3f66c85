"""The options of ``mhsm up``. Each can also be set by an environment variable; see up_variables.py."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any, Final, TypeVar

import click

from hsm_pool.cli.common.options import EXISTING_FILE
from hsm_pool.cli.pool import strict_options, up_clients, up_cloud
from hsm_pool.limits import (
    FIRST_USER_ID,
    FIRST_USER_ID_MAX,
    FIRST_USER_ID_MIN,
    KEYS_MAX,
    VERSIONS_PER_KEY_MAX,
)
from hsm_pool.node.provisioning import ports

F = TypeVar("F", bound=Callable[..., Any])
_OPTIONS: Final[tuple[Callable[[Any], Any], ...]] = (
    click.option(
        "--attended",
        is_flag=True,
        help="Require a quorum of officers to unlock the pool whenever all partitions have stopped.",
    ),
    click.option(
        "--recoverable-days",
        type=click.IntRange(7, 90),
        default=90,
        show_default=True,
        metavar="DAYS",
        help="Days for which deleted keys can be recovered.",
    ),
    click.option(
        "--purge-protection",
        is_flag=True,
        help="Forbid purging a deleted key before its scheduled purge date. Cannot be turned off.",
    ),
    click.option(
        "--testing",
        is_flag=True,
        help="Create a pool with test controls (mhsm help test-controls). Cannot be changed later.",
    ),
    click.option(
        "--keys-max",
        type=click.IntRange(1, KEYS_MAX),
        default=KEYS_MAX,
        show_default=True,
        metavar="N",
        help="Maximum keys in a new pool, including soft-deleted ones.",
    ),
    click.option(
        "--versions-per-key-max",
        type=click.IntRange(1, VERSIONS_PER_KEY_MAX),
        default=VERSIONS_PER_KEY_MAX,
        show_default=True,
        metavar="N",
        help="Maximum versions per key in a new pool.",
    ),
    click.option(
        "--audit-failure",
        type=click.Choice(["stop", "continue"]),
        default="stop",
        show_default=True,
        help="Whether operations stop or continue while the audit log cannot be written.",
    ),
    click.option(
        "--etcd",
        "etcd_binary",
        help="Path of the etcd binary, which is saved for later starts. If none is saved or the saved "
        "one is missing, the etcd on the PATH is used.",
    ),
    click.option(
        "--external-store",
        type=EXISTING_FILE,
        help="Use an existing etcd cluster, described by a JSON file with the fields endpoints, "
        "ca_file, certificate_file and key_file. For an existing pool, this updates the settings "
        "for connecting to its cluster.",
    ),
    click.option(
        "--token-issuer",
        "tokens",
        default="development",
        show_default=True,
        help="Issuer of the accepted bearer tokens: development (built into the pool), none, or a JSON "
        "file with issuer, audience, keys (a file or https URL; omit it for OpenID discovery), keys_ca_file "
        "and keys_refresh_seconds.",
    ),
    click.option(
        "--administrator",
        "administrators",
        type=click.UUID,
        multiple=True,
        help="Object id that an initial administrator has in tokens from --token-issuer; repeatable.",
    ),
    click.option(
        "--attestation-authority",
        "attestation_authorities",
        type=EXISTING_FILE,
        multiple=True,
        help="Attestation authority to trust for key release, in addition to the development authority: JSON "
        "file with issuer, keys (a file, or an https URL on loopback) and keys_ca_file; repeatable.",
    ),
    click.option(
        "--firmware-repository",
        type=click.Path(exists=True, file_okay=False, path_type=Path),
        help="The pool's firmware repository (mhsm firmware new-repository). Set it when the pool is "
        "created, and again if the repository moves.",
    ),
    click.option(
        "--first-user-id",
        type=click.IntRange(FIRST_USER_ID_MIN, FIRST_USER_ID_MAX),
        default=FIRST_USER_ID,
        show_default=True,
        metavar="UID",
        help="First of the six user ids that the pool's processes run as when root starts it.",
    ),
    click.option(
        "--traces",
        metavar="HOST:PORT",
        help="Where the pool sends traces: an OpenTelemetry collector on this machine (OTLP over gRPC), "
        "or none.",
    ),
    click.option(
        "--external-key-manager",
        metavar="HOST:PORT",
        help="The only external key manager that the pool may be connected to (mhsm help clients), or none.",
    ),
    click.option(
        "--port",
        "--rest-port",
        "rest_port",
        type=click.IntRange(1024, ports.PORT_MAX),
        metavar="PORT",
        help="Port of the pool's REST URL, which is saved for later starts. By default a new pool "
        "chooses a free port and keeps it.",
    ),
    strict_options.options,
    up_cloud.options,
    click.option(
        "--payment/--no-payment",
        default=None,
        help="Accept payShield host commands (mhsm help payment). The choice is saved for later "
        "starts. With --activate, a pool that has no local master keys (LMKs) gets test LMKs.",
    ),
    click.option(
        "--payment-port",
        type=click.IntRange(1024, ports.PORT_MAX),
        metavar="PORT",
        help="Port for host commands over mutual TLS. By default the pool chooses a free port and keeps it.",
    ),
    click.option(
        "--payment-plain-port",
        type=click.IntRange(0, ports.PORT_MAX),
        metavar="PORT",
        help="Also accept host commands without TLS on this loopback port; 0 turns that off.",
    ),
    click.option(
        "--payment-header-bytes",
        type=click.IntRange(0, 255),
        metavar="BYTES",
        help="Length of the header of host commands; 4 by default.",
    ),
    click.option(
        "--payment-pin-failures-max",
        type=click.IntRange(3, 1_000_000),
        metavar="N",
        help="Reject all PIN verifications once more than this many fail in a minute; 300 by default.",
    ),
    up_clients.options,
    click.option(
        "--foreground",
        is_flag=True,
        help="Keep running, print the pool's logs to standard error, and stop the pool on SIGTERM or Ctrl-C.",
    ),
    click.option(
        "--activate",
        is_flag=True,
        help="For testing: activate or unlock the pool with generated officers, whose keys are stored in the "
        "data directory.",
    ),
    click.option(
        "--seed-file",
        type=EXISTING_FILE,
        help="YAML or JSON file to apply once the pool is active (mhsm help seed).",
    ),
)


def options(function: F) -> F:
    """Add all options of ``mhsm up`` to a command, in the order in which --help lists them."""
    for option in reversed(_OPTIONS):
        function = option(function)
    return function
