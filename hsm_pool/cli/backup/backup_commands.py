"""mhsm backup: create, check and restore full backups."""

from __future__ import annotations

import json
import os
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Final, NoReturn

import click

from hsm_pool.cli.backup import recovery_check, restore_accounts, restore_reports
from hsm_pool.cli.common import lost_access
from hsm_pool.cli.common.exit_codes import INTERRUPTED, Failure, fail
from hsm_pool.cli.common.files import reject_stdout
from hsm_pool.cli.common.lazy import LazyGroup
from hsm_pool.cli.common.options import (
    EXISTING_FILE,
    CommonOptions,
    as_administrator,
    partition_option,
    request_id_option,
    yes_option,
)
from hsm_pool.cli.common.output import format_count
from hsm_pool.cli.common.progress import progress_bars
from hsm_pool.cli.common.prompts import confirmed
from hsm_pool.cli.common.runner import failure_of
from hsm_pool.cli.common.suggestions import command_line_with, with_pool_options
from hsm_pool.cli.common.terminal import echo, warn
from hsm_pool.cli.keys.key_output import resource
from hsm_pool.client import backups, restore_advice
from hsm_pool.client.builders import backup_calls
from hsm_pool.client.command_lines import command
from hsm_pool.client.connection import Connection, NoConnection
from hsm_pool.client.locations import local_path, open_location
from hsm_pool.client.restore_tracker import RestoreTracker, is_cancelled, is_finished
from hsm_pool.common import effects
from hsm_pool.errors import (
    BackupRefused,
    MHSMError,
    NotActivated,
    RestoreState,
    VersionUnreadable,
)
from hsm_pool.status import restores
from hsm_pool.status.findings import as_text
from hsm_pool.tools.harness.interruption import interruptible
from mhsm.backup.v1 import backup_pb2

_output_option = click.option(
    "--output",
    callback=reject_stdout,
    required=True,
    help="Where to write the backup: a directory, or the URL of an object store (s3://...).",
)
_from_option = click.option(
    "--from", "location", required=True, help="Directory or URL of a backup, or its manifest.json."
)
_ACCEPT: Final = "--accept-exceptions"
_accept_option = click.option(
    _ACCEPT, is_flag=True, help="Accept that this pool lacks protections of the pool that the backup is from."
)


@click.group("backup", cls=LazyGroup)
def backup_group() -> None:
    """Create and restore full backups.

    Backups are encrypted with a key from the security domain, so the operator cannot read them.
    """


@contextmanager
def _removed_if_rejected(directory: Path | None) -> Iterator[None]:
    """If the pool rejects a new backup, remove its marker from a local directory, and any new directories."""
    if directory is None or os.path.lexists(directory / backups.STARTED):
        yield
        return
    created = [path for path in (directory, *directory.parents) if not os.path.lexists(path)]
    try:
        yield
    except MHSMError as error:
        with suppress(OSError):
            if error.definite and list(directory.iterdir()) == [directory / backups.STARTED]:
                (directory / backups.STARTED).unlink()
                for path in created:
                    path.rmdir()
                effects.reset()
        raise


@backup_group.command("create")
@_output_option
@partition_option(help="Partition that takes the backup; by default the first one that is in service.")
@as_administrator
def create(output: str, partition: int | None, common: CommonOptions) -> None:
    """Take a full backup. To resume an interrupted backup, run the command again with the same --output.

    The backup contains the pool's keys and roles, its vaults with their contents, and the Payment HSM's local
    master keys (LMKs). If a version is unreadable, the backup has all others, and the exit code is 1.
    """
    with common.connect() as pool, interruptible(), progress_bars(as_json=common.as_json) as progress:
        try:
            location = open_location(output)
            with _removed_if_rejected(local_path(output)):
                backup = backups.take(pool, location, progress, partition)
        except RestoreState as error:
            fail(error.message, "mhsm backup create --help")
        except KeyboardInterrupt:
            text = f"interrupted: the backup in {output} is not complete; retry within ten minutes to resume"
            fail(text, command("mhsm backup create --output {}", output), INTERRUPTED)
        lost_access.save_names(pool.connection, location)
    common.report(
        {
            "output": output,
            "backup_id": backup.backup_id,
            "keys": backup.keys,
            "parts": backup.parts,
            "bytes": backup.bytes_written,
            "content_digest": backup.content_digest.hex() or None,
            "unreadable_count": backup.unreadable_count,
            "unreadable_versions": backup.unreadable_versions,
        },
        text=f"{format_count(backup.keys, 'object')} in {output} ({backup.bytes_written:,} bytes)",
        next_steps="" if backup.warning else command("mhsm backup check --from {}", output),
    )
    if backup.warning:
        hint = "keep this backup and your earlier ones; during a patch, another --partition may read them"
        raise Failure(
            backup.warning, f"{hint}\nmhsm help backup", reason=VersionUnreadable.reason, definite=False
        )


@backup_group.command("check", short_help="Check whether this pool can restore a backup.")
@_from_option
@click.option(
    "--security-domain",
    "domain_file",
    type=EXISTING_FILE,
    help="The security-domain file that a recovery would use; by default the one in force.",
)
@click.option(
    "--offline",
    is_flag=True,
    help="Use no pool: only compare --security-domain with the manifest, and the parts with their digests. "
    "This does not detect a modified manifest.",
)
@_accept_option
@as_administrator
def check(
    location: str, domain_file: Path | None, offline: bool, accept_exceptions: bool, common: CommonOptions
) -> None:
    """Check whether a backup can be restored in this pool and in a recovery, without changing anything.

    The exit code is 1 if this pool is weaker than the backup's, if the backup has unreadable versions, or if
    the --security-domain file is superseded or was never in force. Without --offline, it is also 1 if the
    command cannot tell.
    """
    if offline:
        if domain_file is None:
            raise click.UsageError("--offline needs --security-domain")
        _check_without_pool(location, domain_file, common)
        return
    try:
        _check_in_pool(location, domain_file, common, accept_exceptions=accept_exceptions)
    except (NoConnection, NotActivated) as error:
        failure = failure_of(error)
        if domain_file:
            partial_check = f"for a partial check without a pool:\n{command_line_with('--offline')}"
            failure.next_steps += "\n" + with_pool_options(partial_check)
        raise failure from None


def _check_without_pool(location: str, domain_file: Path, common: CommonOptions) -> None:
    source = backups.locate(location)
    manifest = backups.manifest_of(source)
    recovery_check.compare_without_pool(domain_file, manifest)
    with progress_bars(as_json=common.as_json) as progress:
        backups.verify_parts(source, manifest, progress)
    warn(
        "no pool was used, so the manifest's authenticity, the backup key and the officers were not "
        "verified; a superseded file, or that of a cancelled ceremony, can have the same pool and generation"
    )
    unreadable = backups.restore_warning(source)
    common.report(
        {
            "keys": json.loads(manifest)["keys"],
            "keys_replaced": 0,
            "has_unreadable_versions": bool(unreadable),
            "recovery_verified": False,
            "not_verified": ["manifest", "backup_key"],
            "security_domain_superseded": None,
            **_manifest_summary(manifest),
        },
        text=f"the backup is complete, and names the pool and generation of {domain_file}; "
        + _taken(manifest),
        next_steps="to verify the rest, upload that file to a new pool, and check again\nmhsm help recovery",
    )
    _fail_if_unreadable(unreadable)


def _check_in_pool(
    location: str, domain_file: Path | None, common: CommonOptions, *, accept_exceptions: bool
) -> None:
    with common.connect() as pool, progress_bars(as_json=common.as_json) as progress:
        source = backups.locate(location)
        manifest = backups.manifest_of(source)
        counts = backups.check(pool, source, manifest)
        backups.verify_parts(source, manifest, progress)
    recovery = recovery_check.judge(counts, json.loads(manifest)["generation"], domain_file)
    unreadable = backups.restore_warning(source)
    is_weaker = bool(counts.review.blocking) and not accept_exceptions
    is_uncompared = bool(counts.review.exceptions) and not (
        counts.review.HasField("backup") or accept_exceptions
    )
    exceptions = _warn_of_exceptions(counts)
    # A drill ends here, so suggest the command that destroys nothing.
    restore = command("mhsm backup restore --accept-exceptions {} --from {}", accept_exceptions, location)
    if counts.keys_replaced:
        restore = command("mhsm backup restore-key NAME --from {}", location)
    may_restore = common.client == "administrator"  # the role that takes backups can only check them
    condition = " once the exceptions are corrected or accepted" if is_weaker else ""
    common.report(
        {
            "keys": counts.keys,
            "keys_replaced": counts.keys_replaced,
            "has_unreadable_versions": bool(unreadable),
            "recovery_verified": recovery.failure is None,
            "security_domain_superseded": recovery.is_superseded,
            "exceptions": exceptions,
            **_manifest_summary(manifest),
        },
        text=f"{format_count(counts.keys, 'object')} can be restored{condition}; "
        f"a full restore destroys the {counts.keys_replaced} here; {_taken(manifest)}",
        next_steps=restore if may_restore and not (is_weaker or is_uncompared or recovery.failure) else "",
    )
    if recovery.failure:
        raise recovery.failure
    if is_weaker:
        _fail_as_weaker(counts.review, pool.connection, command("mhsm backup check --from {}", location))
    _fail_if_unreadable(unreadable)
    if is_uncompared:
        fail(
            "this pool may be weaker than the backup's: their settings and officers could not be compared",
            f"once you have compared them with your own records:\n{command_line_with(_ACCEPT)}",
        )


def _fail_as_weaker(review: backup_pb2.RestoreReview, connection: Connection, again: str) -> NoReturn:
    steps = restore_advice.new_pool_steps(review, connection) or ["correct the exceptions, and try again"]
    fail(
        "this pool is weaker than the backup's, so it rejects a full restore",
        "\n".join([*steps, "or, to do without those protections:", f"{again} {_ACCEPT}"]),
        reason=BackupRefused.reason,
    )


def _fail_if_unreadable(warning: str) -> None:
    if warning:
        fail(
            warning,
            "keep a backup that precedes the fault\nmhsm help backup",
            reason=VersionUnreadable.reason,
        )


def _taken(manifest: bytes) -> str:
    return f"the backup was taken at {backups.created(manifest)}"


def _warn_of_exceptions(checked: backup_pb2.CheckRestoreResponse) -> list[str]:
    for exception in checked.review.exceptions:
        warn(exception)
    return list(checked.review.exceptions)


@backup_group.command("restore")
@_from_option
@yes_option
@_accept_option
@click.option(
    restore_reports.ACCEPT_MISMATCH,
    is_flag=True,
    help="Restore even if what this pool has stored does not match the backup's content digest.",
)
@as_administrator
def restore(
    location: str, yes: bool, accept_exceptions: bool, accept_mismatch: bool, common: CommonOptions
) -> None:
    """Replace ALL keys of this pool with those of a backup. Run it again to resume after an interruption.

    Roles and vaults are replaced too. If the backup contains Payment HSM local master keys (LMKs), they
    replace the pool's LMKs.

    The restore changes no setting and no officer. If this pool is weaker than the backup's, the restore is
    rejected, even with --yes, until you correct the pool or pass --accept-exceptions.

    Until the commit, a revocation cancels the restore. From the commit on, the pool finishes it by itself,
    and the command waits through an outage of up to two minutes. Every failure names the last known phase.

    After a restore from another pool, the principals development and administrator have the access that they
    had there. For any other principal, the command prints the commands that return its access.

    The command prints whether the restored content equals the backup's, and each intended difference, such as
    a role assignment that was kept or moved. The audit log has the same account.
    """
    source = backups.locate(location)
    with common.connect() as pool:
        manifest = backups.manifest_of(source)
        counts = backups.check(pool, source, manifest)
        echo(f"{_taken(manifest)}; it lacks any later change, even a revocation", err=True)
        exceptions = _warn_of_exceptions(counts)
        if counts.review.blocking and not accept_exceptions:
            again = command("mhsm backup restore --from {} --yes {}", location, yes)
            _fail_as_weaker(counts.review, pool.connection, again)
        if unreadable := backups.restore_warning(source):
            warn(unreadable)
        source_pool_id = _manifest_summary(manifest)["source_pool_id"]
        lmk_hint = ""
        if pool.connection.payment:
            echo("any Payment HSM local master keys (LMKs) in the backup replace this pool's LMKs", err=True)
            lmk_hint = "\nmhsm payment status"
        elif source_pool_id != pool.connection.pool_id and not counts.review.HasField("backup"):
            lmk_hint = "\nif the backup has Payment HSM LMKs, restart the pool with --payment, "
            lmk_hint += "and check the backup again"
        last = pool.call(backup_calls.get_restore())
        resumed = restore_reports.announce_last(last, _manifest_summary(manifest)["backup_id"])
        replaced = format_count(counts.keys_replaced, "object")
        prompt = f"destroy the {replaced} of this pool and restore {counts.keys}?"
        options = [_ACCEPT] * accept_exceptions + [restore_reports.ACCEPT_MISMATCH] * accept_mismatch
        again = command("mhsm backup restore --from {} {} --yes", location, options)
        if not yes and not confirmed(prompt, again):
            fail("nothing was done")
        with restore_reports.failures_with_phase(location, options), interruptible():
            with progress_bars(as_json=common.as_json) as progress:
                state = backups.restore(
                    pool,
                    source,
                    progress,
                    accept_exceptions=accept_exceptions,
                    accept_mismatch=accept_mismatch,
                    restore_id=resumed,
                )
            with RestoreTracker(pool, state).naming_phase():
                principals, steps = lost_access.summarize(pool, source, source_pool_id)
                account = restore_accounts.describe(pool, state)
    text = "1 object is restored" if counts.keys == 1 else f"{counts.keys} objects are restored"
    common.report(
        {
            "restore": restores.to_document(state),
            "account": restore_accounts.to_document(state),
            "resumed": bool(resumed),
            "principals_without_access": principals,
            "created": backups.created(manifest),
            "exceptions": exceptions,
        },
        text=[text, *account],
        next_steps="\n".join([*steps, "mhsm status"]) + lmk_hint,
    )


@backup_group.command("restore-key")
@click.argument("name")
@_from_option
@request_id_option
@as_administrator
def restore_key(name: str, location: str, request_id: str, common: CommonOptions) -> None:
    """Restore one key from a full backup. The key must not exist in the pool."""
    if not {"secrets", "certificates"}.isdisjoint(name.split("/")[-2::-2]):  # the collections in the name
        raise click.UsageError(
            "NAME must be a key, because a full backup cannot return one secret or certificate. Restore the "
            "object's own backup file with mhsm secret restore or mhsm certificate restore, or the whole "
            "backup with mhsm backup restore."
        )
    with common.connect() as pool, progress_bars(as_json=common.as_json) as progress:
        source = backups.locate(location)
        response = backups.search_and_restore(
            pool, source, resource(name), progress, request_id, accept_existing=False
        )
        restored, account = response.key, restore_accounts.describe(pool, response)
    warning = backups.restore_warning(source, restored)
    is_unusable = backups.is_placeholder(restored)
    if warning and not is_unusable:
        warn(warning)
    common.report(
        {"name": restored.name, "account": restore_accounts.to_document(response)},
        text=[f"restored {restored.name}", *account],
        next_steps=command("mhsm key versions {}", name),
    )
    if is_unusable:
        raise Failure(warning, "mhsm help backup", reason=VersionUnreadable.reason, definite=False)


@backup_group.command("status")
@as_administrator
def status(common: CommonOptions) -> None:
    """Show the restore in progress, or the last one with its account."""
    with common.connect() as pool:
        state = pool.call(backup_calls.get_restore())
        is_done = state and state.phase == backup_pb2.RESTORE_PHASE_DONE
        account = restore_accounts.describe(pool, state) if state and is_done else []
    if state is None:
        common.report({"restore": None, "account": None}, text="there was no restore")
        return
    text = f"restore {state.restore_id}: {restores.phase(state)}"
    document = {"restore": restores.to_document(state), "account": restore_accounts.to_document(state)}
    if is_finished(state):
        if is_cancelled(state):
            text = f"restore {state.restore_id}: {restores.cancellation(state)}"
        common.report(document, text=[text, *account], next_steps="mhsm status")
        return
    next_steps = as_text(restores.steps(state)) if state.phase == backup_pb2.RESTORE_PHASE_STAGING else ""
    common.report(document, text=[text, restores.status_line(state)], next_steps=next_steps)


@backup_group.command("cancel", short_help="Cancel a restore that is not committed yet.")
@as_administrator
def cancel(common: CommonOptions) -> None:
    """Cancel a restore that is not committed yet; the pool keeps its previous keys."""
    with common.connect() as pool, progress_bars(as_json=common.as_json) as progress:
        state = backups.cancel(pool, progress)
    text = "the restore is cancelled; the pool keeps its previous keys"
    common.report({"restore": restores.to_document(state)}, text=text, next_steps="mhsm status")


def _manifest_summary(manifest: bytes) -> dict[str, Any]:
    fields = json.loads(manifest)  # its structure was checked
    return {name: fields[name] for name in ("backup_id", "source_pool_id", "created", "sequence")}
