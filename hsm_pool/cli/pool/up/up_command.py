"""mhsm up: create a pool, start its processes and wait until they are ready.

To shorten the start, this command imports gRPC and protobuf only after it has started the supervisor. The
slow imports then overlap with the start of the pool's processes.
"""

from __future__ import annotations

import importlib
import json
import os
import sys
import threading
import time
import uuid
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing, contextmanager, nullcontext, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Final

import click

from hsm_pool.cli.common import programs
from hsm_pool.cli.common.exit_codes import FAILED, INTERRUPTED, LOCKED, UNREACHABLE, Failure, fail
from hsm_pool.cli.common.input_files import read_token
from hsm_pool.cli.common.options import data_directory_option, json_option
from hsm_pool.cli.common.runner import typed_errors
from hsm_pool.cli.common.terminal import echo, escape, warn
from hsm_pool.cli.pool import apply_command, cloud_options
from hsm_pool.cli.pool.up import (
    damaged_files,
    firmware_moves,
    hardening_option,
    pool_settings,
    pool_start,
    recover_from,
    start_plan,
    store_quota,
    task_limit,
    up_options,
)
from hsm_pool.cli.pool.up.supervisor_launcher import SupervisorLauncher
from hsm_pool.cli.pool.up.up_options import SECRET_VARIABLE, CloudOptions, PaymentOptions, PoolOptions
from hsm_pool.client import region_files
from hsm_pool.client.connection import load_connection
from hsm_pool.common import effects
from hsm_pool.common.files.atomic_write import write_atomically
from hsm_pool.common.health import starting
from hsm_pool.data_directory import changed_defaults, development_client, pool_files
from hsm_pool.errors import MHSMError
from hsm_pool.identity import issuer_key_cache
from hsm_pool.limits import PARTITIONS
from hsm_pool.node.process_control.log_follower import LogFollower
from hsm_pool.node.process_control.process_facts import supervisor_process_id
from hsm_pool.tools.harness.interruption import interruptible

if TYPE_CHECKING:
    from hsm_pool.tools.development.new_officers import NewOfficers
    from mhsm.enclave.v1.enclave_pb2 import PartitionState

_SECRET_FILE_BYTES_MAX: Final = 4096
_EXPORTED_FILES: Final = ("mhsm-ca.crt", "mhsm-ca-bundle.crt", "mhsm-truststore.p12", "mhsm-grpc.json")
_PUBLIC_MODE: Final = 0o644
_LOG_POLL_SECONDS: Final = 0.25
_LOG_FLUSH_SECONDS: Final = 2.0
_SILENT_SECONDS: Final = 10.0
"""Interval between progress lines when there is no terminal for a spinner."""


@click.command()
@up_options.options
@damaged_files.accept_loss_option
@recover_from.options
@data_directory_option
@json_option
@click.pass_context
@typed_errors
def up(
    context: click.Context,
    /,
    pool: PoolOptions,
    cloud: CloudOptions,
    payment_options: PaymentOptions,
    client_id: uuid.UUID | None,
    client_secret_file: Path | None,
    metrics_address: str | None,
    export_ca: Path | None,
    accept_loss: tuple[Path, ...],
    source: recover_from.Source,
    start_timeout: int,
    disable_hardening: list[str],
    foreground: bool,
    activate: bool,
    seed_file: Path | None,
    azure_policy: str | None,
    data_dir: Path,
    as_json: bool,
) -> None:
    """Start the pool in a data directory, creating it if the directory is new.

    If the pool exists, the options that you give are saved, and apply to this start and later ones. Options
    that can only be set when a pool is created are then rejected.

    Each option can also be set by an environment variable: MHSM_PORT=8443 for --port, MHSM_ACTIVATE=true for
    --activate.

    The exit code is 5 if no partition can serve, unless the pool waits for its officers.
    """
    directory = data_dir.absolute()
    disk = recover_from.choose(source, directory, activate=activate)
    losses = damaged_files.check_before_start(directory, accept_loss)
    seed_source = seed_file or context.obj  # see with_loaded_seed
    seed = apply_command.seed_for_start(seed_source, directory, activate=activate, azure_policy=azure_policy)
    request = start_plan.Request(
        pool=pool,
        explicit=up_options.given(context, pool),
        cloud=up_options.given(context, cloud),
        payment=payment_options,
        metrics_address=metrics_address,
        credentials=_chosen_credentials(context, client_id, client_secret_file),
        activate=activate,
    )
    request = recover_from.complete_request(disk, request, directory)
    if request.cloud and request.pool.tokens != "development":
        fail(pool_settings.NO_GATEWAY, "mhsm up --help")
    if export_ca:
        _check_export_directory(export_ca)
    programs.require_setpriv()
    hardening_option.apply(directory, disable_hardening)
    with interruptible(), task_limit.explained(), ExitStack() as stack:
        is_new = not pool_files.is_pool(directory)
        if is_new:
            start_plan.check_new_pool(directory, request)
        launcher = SupervisorLauncher(directory, start_timeout)
        may_fork = is_new and (activate or pool.testing) and not foreground
        stack.enter_context(launcher.preloading() if may_fork else nullcontext())
        generated = _generate_officers() if is_new and activate else None
        created = is_new and _create_pool(directory, pool, disk, request)
        if not created:
            launcher.discard_preloader()
        writes = start_plan.plan(directory, request, losses, created=created)
        moves = firmware_moves.plan(directory, losses)
        start = pool_start.PoolStart(
            directory,
            attached=foreground,
            delay_controller=generated is not None,
            timeout_seconds=start_timeout,
            launcher=launcher,
        )
        if foreground:
            stack.enter_context(_in_foreground(directory, start))
        stack.enter_context(start_plan.applied(directory, losses, writes))
        firmware_moves.apply(moves)
        _announce_changed_defaults(directory, start)
        damaged_files.warn_of_unusable_files(directory)
        stack.enter_context(_settled_on_failure(directory, start))
        recovery_fields = recover_from.show_review(disk, directory)
        if not start.joined:
            store_quota.check(directory)
        with nullcontext() if start.joined else starting.marked(directory):
            is_stopped = region_files.condition(directory) != "running"
            if activate and not is_stopped:
                states = _start_and_activate(directory, start, generated, as_json=as_json)
                _report_outage(directory, start, states)
                _prepare_payment(directory)
            else:
                with _starting(start, as_json=as_json):
                    start.begin()
                    states = start.await_ready()
                _report_outage(directory, start, states)
            with _starting(start, as_json=as_json):
                start.await_cloud()
            not_started = _await_other_pools(directory, start_timeout, is_stopped=is_stopped)
            if seed and not is_stopped:
                apply_command.apply_at_start(load_connection(directory), seed, as_json=as_json)
            if export_ca:
                _export_ca_certificates(directory, export_ca)
        if (keys := issuer_key_cache.status(directory)) and (keys["error"] or not keys["fetched_at"]):
            echo(issuer_key_cache.describe(keys), err=True)
        _report_undone(start, start.node_failure, "the other two partitions are running\nmhsm status")
        from hsm_pool.cli.pool.up import up_report

        up_report.report_started(directory, states, start, recovery_fields, created=created, as_json=as_json)
        if seed and is_stopped:
            steps = "start that region, and run this command again\nmhsm region status"
            _report_undone(start, "the seed was not applied, because the primary region is stopped", steps)
        _report_undone(start, not_started, "the pool is running; repair that Managed HSM, or delete it")


def _announce_changed_defaults(directory: Path, start: pool_start.PoolStart) -> None:
    if not start.joined and (lines := changed_defaults.notice(directory)):
        echo(*lines, err=True)


@contextmanager
def _settled_on_failure(directory: Path, start: pool_start.PoolStart) -> Iterator[None]:
    """If the block fails, stop a foreground pool. A pool that it leaves running counts as a change."""
    try:
        yield
    except BaseException:
        if start.attached:
            with suppress(KeyboardInterrupt):
                start.end()
        elif not start.joined and supervisor_process_id(directory) is not None:
            effects.record_change()
        raise


def _report_outage(
    directory: Path, start: pool_start.PoolStart, states: list[PartitionState.ValueType]
) -> None:
    """Exit if no partition can serve. A background pool keeps running, so that it can be examined."""
    from mhsm.enclave.v1.enclave_pb2 import PARTITION_STATE_LOCKED, PARTITION_STATE_PROVISIONED

    if start.has_lost_disk:
        why = "this machine's node is running, but its store member's data is lost, outdated or foreign"
        hint = "once the other two machines run, the status shows how this one is repaired"
        _fail_unless_attached(start, Failure(why, f"{hint}\nmhsm status", UNREACHABLE))
        return
    if start.serves or start.awaited or set(states) <= {PARTITION_STATE_LOCKED, PARTITION_STATE_PROVISIONED}:
        return
    from hsm_pool.cli.pool import advice  # both are slow to import, and rarely needed
    from hsm_pool.status.inspection import inspect_as_observer

    connection = load_connection(directory)
    report = inspect_as_observer(connection)
    if report.outage is None:
        return
    failure = Failure(report.outage.message, "", UNREACHABLE, reason="NO_PARTITION_CAN_SERVE")
    # The constructor would add this data directory to the commands for other machines too.
    failure.next_steps = advice.next_steps(connection, report)
    failure.details = tuple(advice.messages(report))
    if report.outage.permanent:
        raise failure
    _fail_unless_attached(start, failure)


def _fail_unless_attached(start: pool_start.PoolStart, failure: Failure) -> None:
    if not start.attached:
        raise failure
    failure.show()  # an error would stop the pool, which a repair needs


def _await_other_pools(directory: Path, timeout_seconds: int, *, is_stopped: bool) -> str:
    """Return a description of the other Managed HSMs that did not start, or ""."""
    connection = load_connection(directory)
    if not connection.gateway:
        return ""
    not_started = cloud_options.await_hosted_pools(directory, connection.gateway.hsm_name, timeout_seconds)
    if not is_stopped:
        apply_command.remove_leftover_exclusions(connection)
    return not_started


def _report_undone(start: pool_start.PoolStart, why: str | None, next_steps: str) -> None:
    """Exit if ``why`` names a part of the start that was not done. The rest of the pool keeps running."""
    if why and start.attached:  # an error would stop a foreground pool, such as the container's
        warn(why)
    elif why:
        fail(why, next_steps, UNREACHABLE)


def _chosen_credentials(
    context: click.Context, client_id: uuid.UUID | None, secret_file: Path | None
) -> dict[str, str]:
    """Return the development client's chosen ID and secret by file name. Exit if the secret is invalid."""
    source, secret = SECRET_VARIABLE, up_options.take_secret(context, SECRET_VARIABLE)
    if secret_file:
        if secret:
            raise click.UsageError(f"--client-secret-file and {SECRET_VARIABLE} cannot be combined")
        source, secret = str(secret_file), read_token(secret_file, _SECRET_FILE_BYTES_MAX)
    if (secret or secret_file) and not development_client.SECRET.fullmatch(secret):
        raise click.UsageError(f"{source}: the client secret must have {development_client.SECRET_RULE}")
    files = {development_client.CLIENT_ID_FILE: str(client_id or ""), development_client.SECRET_FILE: secret}
    return {name: value for name, value in files.items() if value}


def _create_pool(
    directory: Path,
    options: PoolOptions,
    disk: recover_from.Chosen = recover_from.NO_DISK,
    request: start_plan.Request | None = None,
) -> bool:
    """Create the pool. Return False if a concurrent command created it first."""
    from hsm_pool.node.provisioning import layout  # slow: it imports the X.509 library

    request = request or start_plan.Request()
    new = pool_settings.new_pool(options, find_etcd=True)
    new = recover_from.new_pool(disk, new, request.explicit, request.cloud)
    cloud_bytes = sum(file.stat().st_size for file in new.cloud_files.values() if isinstance(file, Path))
    if new.pool_id and new.external_store:  # the id separates the pools that share a store
        fail("--tenant-id and --external-store cannot be combined", "mhsm up --help")
    try:
        pool_start.check_disk_space(directory, pool_start.NEW_POOL_BYTES + disk.running_bytes + cloud_bytes)
        pool_id = layout.provision(directory, new)
    except pool_start.NotStarted as full:
        fail(str(full), "choose another --data-dir")
    except (pool_files.DirectoryRefused, OSError) as error:
        if pool_files.is_pool(directory) and not disk.disk_copy:
            return False
        if isinstance(error, OSError):
            raise
        fail(str(error), "choose another --data-dir")
    effects.record_change()
    echo(f"created pool {pool_id} in {directory}", err=True)
    return True


def _prepare_payment(directory: Path) -> None:
    if load_connection(directory).payment:
        from hsm_pool.tools.development import development_payment

        development_payment.prepare(directory)


def _start_and_activate(
    directory: Path, start: pool_start.PoolStart, generated: NewOfficers | None, *, as_json: bool
) -> list[PartitionState.ValueType]:
    """Start the pool, activate or unlock it, and return the partition states.

    A new pool's activation begins as soon as its first partition is ready. The fabric controller is not
    started until then, because it would compete with the starting partitions for CPU time. Activation runs
    one step at a time, so it leaves enough CPU time for the controller to start.
    """
    with _starting(start, as_json=as_json):
        start.begin()
        importlib.import_module(
            "hsm_pool.tools.development.development_officers"
        )  # slow, so it overlaps with the start

        states = start.await_ready(first_only=generated is not None and not start.joined)

    def await_all() -> list[PartitionState.ValueType]:
        with _starting(start, as_json=as_json):
            return start.await_ready()

    with start.starting_controller():
        after = _activate_or_unlock(
            directory, states, generated, await_all, start.failed_node, as_json=as_json
        )
    from mhsm.enclave.v1.enclave_pb2 import PARTITION_STATE_SERVING

    if after != states:  # a ceremony reports a partition as serving only once it has a lease
        start.serves = PARTITION_STATE_SERVING in after
    return after


def _activate_or_unlock(
    directory: Path,
    states: list[PartitionState.ValueType],
    generated: NewOfficers | None,
    await_all: Callable[[], list[PartitionState.ValueType]],
    failed_node: int | None = None,
    *,
    as_json: bool,
) -> list[PartitionState.ValueType]:
    """Activate or unlock the pool with generated officer keys, and return the partitions' new states.

    ``states`` may hold only the state of partition 0, if the others are still starting. ``await_all`` waits
    for all partitions and returns their states. ``generated`` is None unless the caller has already started
    to generate the keys for a new pool.
    """
    from hsm_pool.cli.common import inactive_pool
    from hsm_pool.cli.pool.up import up_report
    from hsm_pool.client.errors import PoolUnreachable
    from hsm_pool.tools.development import development_officers
    from mhsm.enclave.v1 import enclave_pb2

    if len(states) < PARTITIONS and states != [enclave_pb2.PARTITION_STATE_PROVISIONED]:
        states = await_all()
    is_new = set(states) == {enclave_pb2.PARTITION_STATE_PROVISIONED}
    if not is_new and enclave_pb2.PARTITION_STATE_LOCKED not in states:
        return states
    if not is_new and not development_officers.has_domain(directory):
        fail("the pool is locked, and was not activated with --activate", up_report.UNLOCK, LOCKED)
    if is_new and pool_files.recovers_disk(directory):
        fail(recover_from.NEEDS_OFFICERS, inactive_pool.UPLOAD_FOR_DISK, LOCKED)
    if not as_json:
        echo(f"{'activating' if is_new else 'unlocking'} the pool with generated officers", err=True)
    try:
        if is_new:
            states = development_officers.activate(directory, generated, await_all)
        else:
            states = development_officers.unlock(directory, failed_node)
    except MHSMError as error:
        fail(error.message, "mhsm status", UNREACHABLE if isinstance(error, PoolUnreachable) else FAILED)
    if is_new:
        keys = directory / development_officers.DIRECTORY
        echo(f"anyone who can read {keys} can unlock the pool: do not store important keys in it", err=True)
    return states


@contextmanager
def _in_foreground(directory: Path, start: pool_start.PoolStart) -> Iterator[None]:
    """Keep the pool in the foreground, and copy its logs to standard error.

    The caller starts the pool in the ``with`` block. When the block ends, this context manager waits until a
    signal arrives or the pool's supervisor process exits, and then stops the pool. Use it inside
    ``interruptible``, which turns signals into KeyboardInterrupt. A signal is the normal way to stop, so it
    does not fail the command.
    """
    with _logs_on_standard_error(directory):
        try:
            yield
            exit_code = start.wait()
        except KeyboardInterrupt:
            exit_code = 0
        finally:
            with suppress(KeyboardInterrupt):
                start.end()
    if exit_code:
        cause = f"was killed by signal {-exit_code}" if exit_code < 0 else f"exited with code {exit_code}"
        fail(f"the supervisor {cause}", f"log: {directory / 'supervisor.log'}")
    echo("the pool is stopped", err=True)


@contextmanager
def _logs_on_standard_error(directory: Path) -> Iterator[None]:
    follower, stopping = LogFollower(directory), threading.Event()

    def copy() -> None:
        with closing(follower), suppress(OSError):  # the pool keeps running if standard error is closed
            last = False
            while not last:
                last = stopping.wait(_LOG_POLL_SECONDS)
                if lines := [f"{name} | {line}" for name, line in follower.read()]:
                    echo(*lines, err=True)

    # A thread, so that a reader that stops reading cannot delay the pool's start or stop.
    thread = threading.Thread(target=copy, name="logs", daemon=True)
    thread.start()
    try:
        yield
    finally:
        stopping.set()
        thread.join(_LOG_FLUSH_SECONDS)


@contextmanager
def _starting(start: pool_start.PoolStart, *, as_json: bool) -> Iterator[None]:
    """Show progress while the ``with`` block starts the pool or waits for it, and report any failure.

    After a permanent failure or an interruption, the processes that this command started are stopped.
    """
    with _progress(as_json=as_json) as start.on_progress:
        try:
            yield
        except KeyboardInterrupt:
            if start.attached:
                raise
            if start.end():
                fail("interrupted: the pool is stopped; no data is lost", "mhsm up", INTERRUPTED)
            if start.joined:
                fail("interrupted: the pool is still starting", "mhsm status\nmhsm down", INTERRUPTED)
            raise
        except pool_start.NotStarted as failed:
            stopped = "\nthe pool is stopped; then: mhsm up" if failed.permanent and start.end() else ""
            fail(str(failed), failed.next_steps + stopped, UNREACHABLE, reason=failed.reason)


@contextmanager
def _progress(*, as_json: bool) -> Iterator[Callable[[str], None]]:
    """Yield a function that shows why the pool is not ready: in a spinner, or in a line every ten seconds."""
    if sys.stderr.isatty():
        from rich.console import Console
        from rich.text import Text

        with Console(stderr=True).status("starting the pool") as status:
            yield lambda waits_for: status.update(Text(f"waiting: {escape(waits_for)}"))
        return
    reported_at = time.monotonic()

    def report(waits_for: str) -> None:
        nonlocal reported_at
        if not as_json and time.monotonic() - reported_at > _SILENT_SECONDS:
            reported_at = time.monotonic()
            echo(f"waiting: {waits_for}", err=True)

    yield report


def _generate_officers() -> NewOfficers:
    from hsm_pool.tools.development import new_officers

    return new_officers.generate()


def _check_export_directory(target: Path) -> None:
    """Exit if this user cannot create the directory of --export-ca, or write to it."""
    existing = next(path for path in (target, *target.absolute().parents) if os.path.lexists(path))
    if not (existing.is_dir() and os.access(existing, os.W_OK | os.X_OK)):
        fail(
            f"--export-ca: user {os.geteuid()} cannot write to {target}",
            "make the directory writable for that user, or choose another",
        )
    for name in _EXPORTED_FILES:
        if (target / name).is_dir():  # such as Docker creates for the bind mount of a missing file
            fail(f"--export-ca: {target / name} is a directory", "remove it, or export elsewhere")


def _export_ca_certificates(directory: Path, target: Path) -> None:
    """Export a running pool's CA certificates and channel settings to ``target``.

    mhsm-ca.crt has only the pool's CAs. mhsm-ca-bundle.crt has the pool's and the system's CAs.
    mhsm-truststore.p12 is that bundle in the form of a Java trust store. mhsm-grpc.json has the settings
    for --grpc-port.
    """
    from hsm_pool.client.azure.azure_environment import write_authorities
    from hsm_pool.cloud.programs.java import java_trust_store
    from hsm_pool.data_directory.cloud_settings import authority_files

    connection = load_connection(directory)
    own = [Path(connection.client_ca_file)]
    if connection.gateway:
        own += authority_files(connection.gateway.ca_file)
    alone, bundle, trust_store, channel_file = (target / name for name in _EXPORTED_FILES)
    effects.record_change()
    target.mkdir(parents=True, exist_ok=True)
    write_atomically(alone, b"".join(map(Path.read_bytes, own)))
    write_authorities(bundle, *own)
    write_atomically(trust_store, java_trust_store(bundle.read_bytes()))
    for file in (alone, bundle, trust_store):
        file.chmod(_PUBLIC_MODE)  # the programs run as other users
    if settings := (connection.grpc or {}).get("single_port"):
        write_atomically(channel_file, json.dumps(settings, indent=2).encode() + b"\n")
        channel_file.chmod(_PUBLIC_MODE)
    else:
        channel_file.unlink(missing_ok=True)
