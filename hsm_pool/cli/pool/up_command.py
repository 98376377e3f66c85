"""mhsm up: create a pool, start its processes and wait until they are ready."""

from __future__ import annotations

import time
import warnings
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Any, Literal

import click
from click.core import ParameterSource

from hsm_pool.cli.common.exit_codes import FAILED, INTERRUPTED, LOCKED, UNREACHABLE, fail
from hsm_pool.cli.common.input_files import errors_for_file, read_value
from hsm_pool.cli.common.options import data_directory_option, json_option
from hsm_pool.cli.common.output import report
from hsm_pool.cli.common.runner import typed_errors
from hsm_pool.cli.common.suggestions import command_line_with
from hsm_pool.cli.common.terminal import echo, escape
from hsm_pool.cli.pool import pool_start, start_failures, up_cloud
from hsm_pool.cli.pool.setup_command import find_or_fetch_etcd
from hsm_pool.cli.security_domain.ceremony_progress import download_command
from hsm_pool.client import data_directory
from hsm_pool.client.command_failures import ETCD_UNUSABLE
from hsm_pool.client.connection import load_connection
from hsm_pool.client.errors import PoolUnreachable
from hsm_pool.common.settings import AttestationAuthority, TraceSettings, check_external_key_manager
from hsm_pool.errors import InvalidField, MHSMError
from hsm_pool.identity import issuer_key_cache
from hsm_pool.limits import (
    ATTESTATION_AUTHORITIES_MAX,
    FIRST_USER_ID,
    FIRST_USER_ID_MAX,
    FIRST_USER_ID_MIN,
    KEYS_MAX,
    VERSIONS_PER_KEY_MAX,
)
from hsm_pool.node.etcd import etcd_binary
from hsm_pool.node.provisioning import ports
from hsm_pool.node.supervision.process_facts import supervisor_process_id
from hsm_pool.tools.interruption import interruptible
from mhsm.enclave.v1 import enclave_pb2

if TYPE_CHECKING:
    from hsm_pool.node.provisioning import layout
    from mhsm.enclave.v1.enclave_pb2 import PartitionState

_OFFICERS = [Path("officers") / f"officer-{number}.crt" for number in (1, 2, 3)]
"""The certificates that the suggested ``mhsm officers create`` writes."""
_DESCRIPTION_BYTES_MAX = 64 * 1024
"""Maximum size of a file that describes a store, token issuer or attestation authority."""
_UNLOCK = "mhsm security-domain init-recovery --output attempt.json"
_NO_REST_PORT = "--rest-port needs a pool that runs on one machine and has a token issuer"
_SILENT_SECONDS = 10.0
"""Interval between progress lines when there is no terminal for a spinner."""


@click.command()
@click.option("--attended", is_flag=True, help="After all partitions stopped, a quorum must unlock the pool.")
@click.option("--recoverable-days", type=click.IntRange(7, 90), default=90, show_default=True)
@click.option(
    "--purge-protection",
    is_flag=True,
    help="Forbid purging a deleted key before its scheduled purge date. Cannot be turned off.",
)
@click.option(
    "--keys-max",
    type=click.IntRange(1, KEYS_MAX),
    default=KEYS_MAX,
    show_default=True,
    help="Maximum keys in a new pool, including soft-deleted ones.",
)
@click.option(
    "--versions-per-key-max",
    type=click.IntRange(1, VERSIONS_PER_KEY_MAX),
    default=VERSIONS_PER_KEY_MAX,
    show_default=True,
    help="Maximum versions per key in a new pool.",
)
@click.option(
    "--audit-failure",
    type=click.Choice(["stop", "continue"]),
    default="stop",
    show_default=True,
    help="What happens to operations while the audit log cannot be written.",
)
@click.option(
    "--etcd",
    "etcd_binary",
    default=None,
    help="etcd binary to use from now on; by default, or if the stored one is missing, the one on PATH.",
)
@click.option(
    "--external-store",
    type=click.Path(exists=True, dir_okay=False, path_type=Path),
    default=None,
    help="JSON file with endpoints, ca_file, certificate_file and key_file of an etcd cluster. For an "
    "existing pool, it updates how its cluster is reached.",
)
@click.option(
    "--token-issuer",
    "tokens",
    default="development",
    show_default=True,
    help="Issuer of the accepted bearer tokens: development (built into the pool), none, or a JSON "
    "file with issuer, audience, keys (a file or https URL; omit it for OpenID discovery), keys_ca_file "
    "and keys_refresh_seconds.",
)
@click.option(
    "--administrator",
    "administrators",
    type=click.UUID,
    multiple=True,
    help="Object id of an initial administrator in that issuer's tokens; repeatable.",
)
@click.option(
    "--attestation-authority",
    "attestation_authorities",
    type=click.Path(exists=True, dir_okay=False, path_type=Path),
    multiple=True,
    help="Attestation authority to trust for key release, in addition to the development authority: JSON "
    "file with issuer, keys (a file, or an https URL on loopback) and keys_ca_file; repeatable.",
)
@click.option(
    "--firmware-repository",
    type=click.Path(exists=True, file_okay=False, path_type=Path),
    default=None,
    help="The pool's firmware repository (mhsm firmware new-repository). Set it when the pool is created, "
    "and again if the repository moves.",
)
@click.option(
    "--first-user-id",
    type=click.IntRange(FIRST_USER_ID_MIN, FIRST_USER_ID_MAX),
    default=FIRST_USER_ID,
    show_default=True,
    help="First of the six user ids that the pool's processes run as when root starts it.",
)
@click.option(
    "--traces",
    default=None,
    metavar="HOST:PORT",
    help="Where the pool sends traces: an OpenTelemetry collector on this machine (OTLP over gRPC), or none.",
)
@click.option(
    "--external-key-manager",
    default=None,
    metavar="HOST:PORT",
    help="The only external key manager that the pool may be connected to (mhsm help clients), or none.",
)
@click.option(
    "--rest-port",
    type=click.IntRange(1024, ports.PORT_MAX),
    default=None,
    metavar="PORT",
    help="Port of the pool's REST URL, from now on. By default a new pool chooses a free port and keeps it.",
)
@up_cloud.options
@click.option(
    "--activate",
    is_flag=True,
    help="For testing: activate or unlock the pool with generated officers, whose keys are stored in the "
    "data directory.",
)
@data_directory_option
@json_option
@click.pass_context
@typed_errors
def up(context: click.Context, /, data_dir: Path, as_json: bool, activate: bool, **options: Any) -> None:
    """Start the pool in a data directory, creating it if the directory is new.

    Options given for an existing pool are stored and apply from this start on. Options that only apply to a
    new pool are rejected.
    """
    explicit = {name for name in options if context.get_parameter_source(name) is ParameterSource.COMMANDLINE}
    directory = data_dir.absolute()
    cloud = {name: options[name] for name in up_cloud.OPTIONS if name in explicit}
    options = {name: value for name, value in options.items() if name not in up_cloud.OPTIONS}
    explicit -= set(cloud)
    if cloud and options["tokens"] != "development":
        fail(up_cloud.NO_GATEWAY, "mhsm up --help")
    with interruptible():
        created = not data_directory.is_pool(directory) and _create_pool(directory, options)
        if not created:
            up_cloud.refuse_hosted(directory)
            _store_options(directory, options, explicit)
        up_cloud.store_choices(directory, cloud)
        if activate and _is_one_machine_of_three(directory):
            fail("--activate is for a pool on one machine", "mhsm help machines")
        _check_admission_policy(directory)
        start, states = _start(directory, as_json=as_json)
        if activate:
            states = _serve_with_own_officers(directory, states, as_json=as_json)
        if gateway := load_connection(directory).gateway:
            up_cloud.await_hosted_pools(directory, gateway.hsm_name)
    if (keys := issuer_key_cache.status(directory)) and (keys["error"] or not keys["fetched_at"]):
        echo(issuer_key_cache.describe(keys), err=True)
    _report(directory, states, start, created=created, as_json=as_json)


def _create_pool(directory: Path, options: dict[str, Any]) -> bool:
    """Create the pool. Return False if a concurrent command created it first."""
    from hsm_pool.node.provisioning import layout  # slow: it imports the X.509 library

    new = new_pool(options, set(options))
    if new.rest_port and new.tokens is None:
        fail(_NO_REST_PORT, "mhsm up --help")
    try:
        pool_start.check_room(directory, pool_start.NEW_POOL_BYTES)
        pool_id = layout.provision(directory, new)
    except pool_start.NotStarted as full:
        fail(str(full), "choose another --data-dir")
    except (data_directory.DirectoryRefused, OSError) as error:
        if data_directory.is_pool(directory):
            return False
        if isinstance(error, OSError):
            raise
        fail(str(error), "choose another --data-dir")
    echo(f"created pool {pool_id} in {directory}", err=True)
    return True


def _is_one_machine_of_three(directory: Path) -> bool:
    return bool(data_directory.pool_settings(directory)["format"] == data_directory.MACHINE_FORMAT)


def _store_options(directory: Path, options: dict[str, Any], explicit: set[str]) -> None:
    """Store the options given for an existing pool, or exit if they cannot be changed."""
    try:
        pool = data_directory.pool_settings(directory)
    except (OSError, ValueError, data_directory.DirectoryRefused) as refused:
        fail(str(refused), "choose another --data-dir")
    nodes = data_directory.local_nodes(pool)
    if not nodes:
        fail(
            f"{directory} is an operator directory: start each machine from its own directory", "mhsm status"
        )
    if pool["format"] == data_directory.MACHINE_FORMAT and "etcd_binary" not in explicit:
        _usable_etcd(None)  # the machine that created the directory may have had another etcd, or none
    for index in nodes:
        for file in data_directory.NODE_SETTINGS:
            missing = directory / "nodes" / str(index) / file
            if not missing.is_file():
                fail(
                    f"{missing} is missing",
                    "restore the node's directory, or its pki, platform, owner and *.json: "
                    "everything else in it can be recreated",
                )
    rest_port = _changed_rest_port(directory, options.get("rest_port"))
    if not explicit:
        return
    from hsm_pool.node.provisioning import stored_options  # slow: it imports the X.509 library

    try:
        files = stored_options.changed_files(directory, new_pool(options, explicit), explicit)
    except stored_options.ImmutableOption as fixed:
        fail(str(fixed), "mhsm up")
    if not files and not rest_port:
        return
    if supervisor_process_id(directory) is not None:
        fail(
            "the pool is running: new settings apply from its next start",
            "mhsm down\nthe same command again",
        )
    stored_options.store(files)
    if rest_port:
        ports.set_rest_port(directory, rest_port)


def _changed_rest_port(directory: Path, wanted: int | None) -> int | None:
    """Return the new REST port, or None if it is unchanged. Exit if the pool cannot use it."""
    try:
        if wanted in (ports.rest_port(directory), None):
            return None
    except data_directory.DirectoryRefused as damaged:
        if wanted is None:
            fail(str(damaged), "mhsm up --rest-port PORT")
    if not ports.has_shared_port(directory):
        fail(_NO_REST_PORT, "mhsm up")
    if wanted in ports.own_ports(directory):
        fail(f"--rest-port: the pool already uses port {wanted} for something else", "choose another port")
    if taken := ports.first_taken([f"127.0.0.1:{wanted}"]):
        fail(f"--rest-port: {start_failures.explain_port_in_use(taken)[0]}", "choose another port")
    return wanted


def new_pool(options: dict[str, Any], explicit: set[str]) -> layout.NewPool:
    """Return the settings for a new pool. Options not named in ``explicit`` keep their defaults."""
    from hsm_pool.node.provisioning import layout

    chosen = {name: value for name, value in options.items() if name in explicit}
    readers: dict[str, Callable[[Any], Any]] = {
        "external_store": _external,
        "tokens": _token_issuer,
        "administrators": lambda object_ids: tuple(map(str, object_ids)),
        "traces": _traces,
        "external_key_manager": _external_key_manager,
        "attestation_authorities": _authorities,
    }
    read = {name: readers[name](value) if name in readers else value for name, value in chosen.items()}
    read["etcd_binary"] = ""
    if "etcd_binary" in explicit and read.get("external_store") is None:
        read["etcd_binary"] = _usable_etcd(options["etcd_binary"])
    return layout.NewPool(**{"attended": False, "recoverable_days": options["recoverable_days"], **read})


def _start(directory: Path, *, as_json: bool) -> tuple[pool_start.PoolStart, list[PartitionState.ValueType]]:
    """Start the pool's processes and wait for them. Return the PoolStart and the partition states.

    After a permanent failure or an interruption, the processes that this command started are stopped.
    """
    from rich.console import Console
    from rich.text import Text

    console = Console(stderr=True)
    reported_at = time.monotonic()
    with console.status("starting the pool") as status:

        def on_progress(waits_for: str) -> None:
            nonlocal reported_at
            status.update(Text(f"waiting: {escape(waits_for)}"))
            if not console.is_terminal and not as_json and time.monotonic() - reported_at > _SILENT_SECONDS:
                reported_at = time.monotonic()
                echo(f"waiting: {waits_for}", err=True)

        start = pool_start.PoolStart(directory, on_progress)
        try:
            start.begin()
            return start, start.await_ready()
        except KeyboardInterrupt:
            if start.end():
                fail("interrupted: the pool is stopped; no data is lost", "mhsm up", INTERRUPTED)
            if start.joined:
                fail("interrupted: the pool is still starting", "mhsm status\nmhsm down", INTERRUPTED)
            raise
        except pool_start.NotStarted as failed:
            stopped = "\nthe pool is stopped; then: mhsm up" if failed.hopeless and start.end() else ""
            fail(str(failed), failed.next_steps + stopped, UNREACHABLE, reason=failed.reason)


def _serve_with_own_officers(
    directory: Path, states: list[PartitionState.ValueType], *, as_json: bool
) -> list[PartitionState.ValueType]:
    """Activate or unlock the pool with generated officer keys, and return the partitions' new states."""
    from hsm_pool.tools import development_officers

    is_new = set(states) == {enclave_pb2.PARTITION_STATE_PROVISIONED}
    if not is_new and enclave_pb2.PARTITION_STATE_LOCKED not in states:
        return states
    if not is_new and not development_officers.has_domain(directory):
        fail("the pool is locked, and was not activated with --activate", _UNLOCK, LOCKED)
    if not as_json:
        echo(f"{'activating' if is_new else 'unlocking'} the pool with generated officers", err=True)
    try:
        development_officers.activate(directory) if is_new else development_officers.unlock(directory)
    except MHSMError as error:
        fail(error.message, "mhsm status", UNREACHABLE if isinstance(error, PoolUnreachable) else FAILED)
    if is_new:
        keys = directory / development_officers.DIRECTORY
        echo(f"anyone who can read {keys} can unlock the pool: do not store important keys in it", err=True)
    return [enclave_pb2.PARTITION_STATE_SERVING] * len(states)


def _report(
    directory: Path,
    states: list[PartitionState.ValueType],
    start: pool_start.PoolStart,
    *,
    created: bool,
    as_json: bool,
) -> None:
    names = [enclave_pb2.PartitionState.Name(state).removeprefix("PARTITION_STATE_") for state in states]
    connection, file = load_connection(directory), directory / "connection.json"
    here = [entry for entry in connection.partitions if entry.is_here]
    rest = [
        f"https://{entry.rest_endpoint.replace('127.0.0.1:', 'localhost:')}"
        for entry in here
        if entry.rest_endpoint
    ]
    metrics = [f"http://{entry.metrics_endpoint}/metrics" for entry in here]
    next_steps = {
        "PROVISIONED": f"mhsm officers create --output-dir officers\n{download_command(_OFFICERS, 2)}",
        "LOCKED": _UNLOCK,
    }.get(names[0], "mhsm status")
    if connection.rest and "SERVING" in names and created:
        next_steps += "\nmhsm run -- COMMAND\nmhsm env"
    one_of_three = len(here) < len(connection.partitions)
    if one_of_three:
        next_steps = _machine_hints(names[0], start.awaited)
    what = f"partition {here[0].index}" if one_of_three else "the pool"
    gateway = connection.gateway
    report(
        {
            "made": created,
            "already_running": start.joined,
            "data_directory": str(directory),
            "connection_file": str(file),
            "states": names,
            "rest_endpoints": rest,
            "metrics": metrics,
            **({"hsm_url": gateway.hsm_url, "proxy_url": gateway.proxy_url} if gateway else {}),
            **({"awaited_machines": start.awaited} if one_of_three else {}),
        },
        as_json=as_json,
        text=[
            f"{what} {'was running already' if start.joined else 'runs'}: {', '.join(names).lower()}",
            f"connection file: {file}",
            *([f"REST, any of: {' '.join(rest)}"] if rest else []),
            *([f"with mhsm run: {gateway.hsm_url}"] if gateway and "SERVING" in names else []),
            f"metrics: {' '.join(metrics)}",
        ],
        next_steps=next_steps,
    )


def _machine_hints(state: str, awaited: list[str]) -> str:
    """Return the next steps after starting one machine of a three-machine pool."""
    if awaited:
        return f"it waits for another machine: mhsm up on {' or '.join(awaited)}"
    with_operators = "with the operator's directory, from any machine"
    return {
        "PROVISIONED": f"activate the pool {with_operators}\nmhsm help machines",
        "LOCKED": f"unlock the pool {with_operators}\nmhsm help ceremonies",
    }.get(state, "mhsm status")


def _check_admission_policy(directory: Path) -> None:
    """Exit if the admission policy file is invalid, because the partitions would not start."""
    from hsm_pool.partition.attestation import admission_policy as admission

    try:
        admission.load(directory / data_directory.ADMISSION_POLICY)
    except InvalidField as error:
        fail(
            error.message,
            f"correct {directory / data_directory.ADMISSION_POLICY}, or remove it for the default",
        )


def _usable_etcd(configured: str | None) -> str:
    try:
        binary = find_or_fetch_etcd(configured)
        version, warning = etcd_binary.check_version(binary)
    except etcd_binary.EtcdUnusable as error:
        fail(str(error), f"mhsm setup\n{command_line_with('--etcd PATH')}", reason=ETCD_UNUSABLE)
    echo(f"store: etcd {version}" + (f" ({warning})" if warning else ""), err=True)
    return binary


def _external(path: Path | None) -> layout.ExternalStore | None:
    if path is None:
        return None
    from hsm_pool.node.provisioning import external_store

    try:
        with warnings.catch_warnings(action="ignore"):  # a CA bundle may contain outdated certificates
            return external_store.external_store(_json(path), path.absolute().parent)
    except external_store.StoreRefused as refused:
        fail(f"{path}: {refused}", "mhsm up --help")


def _token_issuer(value: str) -> layout.ExternalIssuer | Literal["development"] | None:
    if value == "development":
        return "development"
    if value == "none":
        return None
    from hsm_pool.node.provisioning import layout

    path = Path(value)
    try:
        own = layout.ExternalIssuer(**_with_key_files(path))
        own.settings("127.0.0.1:1")  # validates the fields
    except ValueError as error:
        fail(f"{path} does not describe a token issuer: {error}", "mhsm up --help")
    except (OSError, TypeError, AttributeError):
        fail(f"{path} does not describe a token issuer", "mhsm up --help")
    return own


def _json(path: Path) -> Any:
    with errors_for_file(path, "mhsm up --help"):
        return read_value(path, _DESCRIPTION_BYTES_MAX)


def _with_key_files(path: Path) -> dict[str, Any]:
    """Read a token issuer's JSON configuration file, resolving the paths in it relative to that file.

    Exit if a referenced file is missing, because no partition would start.
    """
    described = dict(_json(path))
    for name in ("keys", "keys_ca_file"):
        value = described.get(name)
        if isinstance(value, str) and value and "://" not in value:
            file = path.absolute().parent / value
            if not file.is_file():
                fail(f"{path}: {name}: {file} is missing", "")
            described[name] = str(file)
    return described


def _traces(endpoint: str | None) -> TraceSettings | None:
    try:
        return TraceSettings(endpoint) if endpoint not in (None, "none") else None
    except ValueError as error:
        fail(str(error), "mhsm up --traces 127.0.0.1:4317")


def _external_key_manager(host: str | None) -> str | None:
    host = None if host == "none" else host
    try:
        check_external_key_manager(host)
    except ValueError as error:
        fail(str(error), "mhsm up --external-key-manager localhost:8443")
    return host


def _authorities(files: tuple[Path, ...]) -> tuple[AttestationAuthority, ...]:
    authorities: list[AttestationAuthority] = []
    for path in files:
        try:
            authorities.append(AttestationAuthority(**{"keys_ca_file": "", **_with_key_files(path)}))
        except (OSError, ValueError, TypeError):
            fail(f"{path} does not describe an attestation authority", "see mhsm up --help")
    if len({entry.issuer for entry in authorities}) < len(authorities):
        fail("an attestation authority is named twice", "see mhsm up --help")
    if len(authorities) >= ATTESTATION_AUTHORITIES_MAX:
        fail(f"at most {ATTESTATION_AUTHORITIES_MAX - 1} attestation authorities can be named", "")
    return tuple(authorities)
