"""mhsm secret import: set many secrets from a dotenv, JSON or YAML file."""

from __future__ import annotations

import uuid
from pathlib import Path

import click

from hsm_pool.cli.common.exit_codes import INTERRUPTED, Failure, fail
from hsm_pool.cli.common.options import CommonOptions, request_id_option
from hsm_pool.cli.common.plain_table import align
from hsm_pool.cli.common.progress import progress_bars
from hsm_pool.cli.common.runner import failure_of
from hsm_pool.cli.common.suggestions import hint_lines
from hsm_pool.cli.common.terminal import warn
from hsm_pool.cli.vaults.vault_objects import in_vault, plain_name, version_of
from hsm_pool.client.command_lines import command
from hsm_pool.client.pool import Pool
from hsm_pool.errors import KeySoftDeleted, ManagedByCertificate, MHSMError, PermissionDenied
from hsm_pool.seed import mistakes, secret_files
from hsm_pool.seed.secret_files import Entry
from hsm_pool.tools.harness.interruption import interruptible
from security_domain.errors import UnreadableFile


@click.command("import")
@click.option(
    "--file",
    type=click.Path(exists=True, dir_okay=False, allow_dash=True, path_type=Path),
    required=True,
    help="A dotenv, JSON or YAML file, or - for standard input.",
)
@click.option(
    "--format",
    "file_format",
    type=click.Choice(["dotenv", "json", "yaml"], case_sensitive=False),
    help="File format. By default it is taken from the extension. Failing that, a file that starts "
    "with { is read as JSON, and any other as dotenv.",
)
@click.option(
    "--no-shell-check",
    is_flag=True,
    help="Accept dotenv values that a shell would read differently. Variables are never expanded.",
)
@click.option("--dry-run", is_flag=True, help="Validate the file and list the names; write nothing.")
@request_id_option
@in_vault
def import_(
    file: Path,
    file_format: str | None,
    no_shell_check: bool,
    dry_run: bool,
    vault: str,
    request_id: str,
    common: CommonOptions,
) -> None:
    """Set one secret for each entry of a file; an existing secret gets a new version.

    The whole file is validated before anything is written. Underscores in names become hyphens.
    """
    source = "standard input" if str(file) == "-" else str(file)
    with click.open_file(str(file), "rb") as stream:
        content = stream.read(secret_files.FILE_BYTES_MAX + 1)
    try:
        file_format = file_format or secret_files.detect_format(file.name, content)
        entries = secret_files.parse(content, file_format, shell_check=not no_shell_check)
    except UnreadableFile as error:
        fail(f"{source}: {error}; nothing was written", error.remedy)
    for message in mistakes.limit_warnings(secret_files.warnings_of(entries, source), source):
        warn(message)
    with common.connect() as pool:
        try:
            existing = _check_names(pool, vault, entries, source)
        except PermissionDenied:
            if dry_run:
                raise
            existing = None  # the caller may be allowed to set secrets but not to list them
        versions: list[str | None] = [None] * len(entries)
        if not dry_run:
            versions = _write(pool, vault, entries, source, request_id, as_json=common.as_json)
    secrets = [
        {
            "name": entry.name,
            "line": entry.line,
            "existed": None if existing is None else entry.name.lower() in existing,
            "version": version,
        }
        for entry, version in zip(entries, versions, strict=True)
    ]
    states: dict[object, str] = {True: "new version", False: "new secret", None: ""}
    rows = [(f"  {secret['name']}", states[secret["existed"]]) for secret in secrets]
    count = f"{len(entries)} secret{'s' if len(entries) > 1 else ''}"
    common.report(
        {"vault": vault, "format": file_format, "dry_run": dry_run, "secrets": secrets},
        text=[f"{'would import' if dry_run else 'imported'} {count} into {vault}", *align(rows)],
        next_steps="" if dry_run else command("mhsm secret get {}", entries[0].name),
    )


def _check_names(pool: Pool, vault: str, entries: list[Entry], source: str) -> set[str]:
    """Check that no entry's name conflicts with an object in the vault, and return the existing names.

    Exit with an error if an entry has the name of a certificate or of a soft-deleted secret. The result holds
    the names of the vault's active secrets, in lower case.
    """
    active = {plain_name(secret.name).lower(): secret for secret in pool.list_secrets(vault)}
    deleted = {plain_name(item.secret.name).lower(): item.secret for item in pool.list_deleted_secrets(vault)}
    for entry in entries:
        secret = active.get(entry.name.lower()) or deleted.get(entry.name.lower())
        error: MHSMError
        if secret and secret.managed:
            error = ManagedByCertificate("the name belongs to a certificate")
        elif entry.name.lower() in deleted:
            error = KeySoftDeleted("a secret with this name is soft-deleted")
        else:
            continue
        message = f"{source}: line {entry.line} ({entry.name}): {error.message}; nothing was written"
        raise failure_of(error, key=entry.name).with_message(message)
    return set(active)


def _write(
    pool: Pool, vault: str, entries: list[Entry], source: str, request_id: str, *, as_json: bool
) -> list[str | None]:
    """Set the secrets in file order and return their versions; stop at the first failure."""
    versions: list[str | None] = []
    with interruptible(), progress_bars(as_json=as_json) as progress:
        for entry in entries:
            name = f"vaults/{vault}/secrets/{entry.name}"
            # Derived from the command's id, so that a retry adds no second version of what was written.
            derived_id = str(uuid.uuid5(uuid.NAMESPACE_URL, f"{request_id}/{name}"))
            try:
                progress("secrets written", len(versions), len(entries))
                versions.append(version_of(pool.set_secret(name, entry.value, request_id=derived_id).name))
            except MHSMError as error:
                failure = failure_of(error, request_id, entry.name)
            except KeyboardInterrupt:
                failure = Failure("interrupted", "", INTERRUPTED, definite=False)
            else:
                continue
            raise _with_progress(failure, source, entries, len(versions), request_id)
    return versions


def _with_progress(
    failure: Failure, source: str, entries: list[Entry], written: int, request_id: str
) -> Failure:
    """Extend a failure's message with how many secrets were written and how to resume."""
    entry = entries[min(written, len(entries) - 1)]
    outcome = (
        f"the first {written} of {len(entries)} secrets were written" if written else "nothing was written"
    )
    if not failure.definite:
        outcome += f", except possibly {entry.name}" if not written else f", and possibly {entry.name}"
    failure = failure.with_message(
        f"{source}: line {entry.line} ({entry.name}): {failure.message}; {outcome}"
    )
    failure.definite = failure.definite and not written
    if not failure.definite:
        hints = [line for line in hint_lines(failure.next_steps) if request_id not in line]
        failure.next_steps = "\n".join(
            [*hints, f"to resume, run the command again with --request-id {request_id}"]
        )
    return failure
