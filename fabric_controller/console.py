"""Shared helpers for ``mhsm-fabric`` commands: settings, exit codes and error reporting."""

from __future__ import annotations

import contextlib
import functools
import json
import os
import platform
import sys
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final, NoReturn

import click

from fabric_controller.command_lines import for_pool, with_option
from fabric_controller.own_files import open_own_file

if TYPE_CHECKING:
    from fabric_controller.enclave_client import EnclaveClient
    from fabric_controller.journal import Journal, JournalDamaged
    from fabric_controller.observe import PoolSnapshot
    from fabric_controller.settings import FabricSettings

EXIT_FAILED: Final = 1
EXIT_USAGE: Final = 2
EXIT_UNREACHABLE: Final = 5
EXIT_INTERRUPTED: Final = 130

HUNG: Final = (
    "a hung controller restarts automatically when killed: kill -9 the fabric_controller.process_id of "
    "mhsm status --json"
)
"""The hint to show when the pool is running but the controller has stopped updating its status file."""

_POOL_OPTION_KEY: Final = "fabric_controller.place"
"""Click context key for the --settings or --data-dir option that the user passed."""


def escape(text: str) -> str:
    """Return text with non-printable characters escaped.

    This duplicates a function in hsm_pool.cli.common.terminal, because the controller is packaged separately
    and cannot import hsm_pool.
    """
    return "".join(character if character.isprintable() else ascii(character)[1:-1] for character in text)


def echo(*lines: str, err: bool = False) -> None:
    """Print each argument as one line, with non-printable characters escaped.

    All human-readable output goes through this function.
    """
    click.echo("\n".join(map(escape, lines)), err=err)


def suggest(lines: str) -> None:
    """Print suggested next steps to standard error. Each of the ``lines`` is a command or a piece of advice.

    A command gets the prefix "next:", and advice gets the prefix "hint:". If the user gave --data-dir or
    --settings, that option is appended to each suggested command.
    """
    for line in _add_pool_option(lines):
        echo(f"{'next' if line.startswith('mhsm') else 'hint'}: {line}", err=True)


def _add_pool_option(text: str) -> list[str]:
    context = click.get_current_context(silent=True)
    settings_file, data_directory = (context.meta if context else {}).get(_POOL_OPTION_KEY, (None, None))
    return [
        with_option(line, "--settings", settings_file)
        if settings_file and line.startswith("mhsm-fabric ")
        else for_pool(line, data_directory)
        for line in text.split("\n")
        if line
    ]


def fail(
    message: str, suggestion: str, code: int = EXIT_FAILED, *, reason: str = "", definite: bool = True
) -> NoReturn:
    """Print an error with suggested next steps, and exit.

    If --json is given, the output is one JSON object. ``suggestion`` has one step per line. ``reason`` is the
    status code with which a partition rejected the command, and ``definite`` says whether the command is
    known to have had no effect.
    """
    show_error(message, suggestion, code, reason=reason, definite=definite)
    raise SystemExit(code)


def show_error(
    message: str,
    suggestion: str,
    code: int,
    *,
    reason: str = "",
    definite: bool = True,
) -> None:
    """Print an error to standard error, as JSON if the command line contains --json.

    The flag is looked up in ``sys.argv``, so that it also applies when the command line cannot be parsed.
    """
    if "--json" not in sys.argv[1:]:
        echo(f"mhsm-fabric: {message}", err=True)
        return suggest(suggestion)
    details = {"message": message, "reason": reason, "definite": definite, "exit_code": code}
    lines = _add_pool_option(suggestion)
    commands = [line for line in lines if line.startswith("mhsm")]
    hints = [line for line in lines if line not in commands]
    return click.echo(json.dumps({"error": {**details, "next": commands, "hints": hints}}), err=True)


def print_result(
    text: str | list[str], document: dict[str, Any], *, as_json: bool, suggestion: str | None = None
) -> None:
    """Print a command's result: ``document`` as JSON if ``as_json`` is true, and otherwise ``text``."""
    if as_json:
        click.echo(json.dumps(document))
    else:
        echo(*([text] if isinstance(text, str) else text))
    if suggestion is not None and not as_json:
        suggest(suggestion)


def _default_data_directory() -> Path:
    """Return the same default data directory that the ``mhsm`` command uses."""
    if named := os.environ.get("MHSM_DATA_DIR"):
        return Path(named)
    state_home = os.environ.get("XDG_STATE_HOME", "")
    # The XDG specification requires relative paths to be ignored.
    if Path(state_home).is_absolute():
        return Path(state_home, "mhsm")
    try:
        return Path.home() / ".local" / "state" / "mhsm"
    except RuntimeError:
        fail("this user has no home directory", "use --data-dir to select the pool")


def _load_settings(settings_file: Path | None, data_directory: Path | None) -> FabricSettings:
    from fabric_controller.settings import SettingsError, load

    if settings_file is not None and data_directory is not None:
        raise click.UsageError("--settings and --data-dir cannot be combined")
    path = settings_file or (data_directory or _default_data_directory()) / "fabric" / "fabric.json"
    try:
        return load(path)
    except (FileNotFoundError, NotADirectoryError):
        if (path.parent.parent / "pool.json").is_file():
            fail(
                "the controller runs on the pool's first machine",
                "run this command on that machine, or with a copy of its fabric directory",
            )
        fail(f"{path} does not exist: the pool is not running", "mhsm up", EXIT_UNREACHABLE)
    except OSError as error:
        fail(f"{path}: {error.strerror}", "check the permissions of the settings file")
    except SettingsError as error:
        fail(f"{path}: {error}", "correct the file; it was written when the pool was created")


def _reject_copy(settings: FabricSettings) -> None:
    """Exit if the pool runs from another copy of this data directory.

    A copy has the same ports and certificates, so its commands would act on the pool that is running.
    """
    home = Path(settings.data_directory).parent
    if not os.access(home / "pool.json", os.R_OK):
        return  # only the controller's own directory is installed or visible here
    local = [index for index in settings.indexes if (home / "nodes" / str(index)).is_dir()]
    locks = [home / "supervisor.lock", *(home / f"nodes/{index}/partition/lock" for index in local)]
    if any(map(_may_be_locked, locks)):
        return
    with open_client(settings) as client:
        snapshot = poll(settings, client)
    if any(snapshot.view(index).responding for index in local):
        fail(
            f"the pool in {home} is not running: it is a copy of a pool that runs from another directory",
            "pass the directory of the running pool, which mhsm pools lists",
            EXIT_UNREACHABLE,
        )


def _may_be_locked(path: Path) -> bool:
    import fcntl  # Windows lacks it, and must still show the help

    try:
        with os.fdopen(open_own_file(path, os.O_RDONLY)) as file:
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except OSError as error:
        return not isinstance(error, FileNotFoundError)
    return False


def with_settings(command: Callable[..., None]) -> Callable[..., None]:
    """Add --settings and --data-dir to a command, and pass it the loaded settings."""

    @click.option(
        "--settings",
        "settings_file",
        type=click.Path(path_type=Path, dir_okay=False),
        metavar="FILE",
        help="Settings of the controller (JSON).",
    )
    @click.option(
        "--data-dir",
        "data_directory",
        type=click.Path(path_type=Path, file_okay=False),
        metavar="DIR",
        help="Data directory of the pool. The settings are read from DIR/fabric/fabric.json. Default: "
        "$MHSM_DATA_DIR, $XDG_STATE_HOME/mhsm or ~/.local/state/mhsm.",
    )
    @functools.wraps(command)
    def loaded(
        *arguments: Any, settings_file: Path | None, data_directory: Path | None, **options: Any
    ) -> None:
        if platform.system() != "Linux":
            fail("this command needs Linux", "")
        click.get_current_context().meta[_POOL_OPTION_KEY] = (settings_file, data_directory)
        settings = _load_settings(settings_file, data_directory)
        _reject_copy(settings)
        command(settings, *arguments, **options)

    return loaded


json_option = click.option("--json", "as_json", is_flag=True, help="Print the result as one JSON object.")
dry_run_option = click.option("--dry-run", is_flag=True, help="Show what would happen without doing it.")


def open_client(settings: FabricSettings) -> EnclaveClient:
    from fabric_controller.enclave_client import EnclaveClient

    try:
        return EnclaveClient(settings)
    except OSError as error:
        fail(f"{error.filename}: {error.strerror}", "check identity in the settings file")


def try_open_journal(settings: FabricSettings) -> Journal | JournalDamaged:
    from fabric_controller.journal import Journal, JournalDamaged

    try:
        return Journal(Path(settings.data_directory), settings.indexes)
    except JournalDamaged as error:
        return error
    except OSError as error:
        fail(f"{error.filename}: {error.strerror}", "check data_directory in the settings file")


def open_journal(settings: FabricSettings) -> contextlib.closing[Journal]:
    found = try_open_journal(settings)
    if isinstance(found, Exception):
        fail_on_damaged_journal(settings, found)
    return contextlib.closing(found)


def fail_on_damaged_journal(settings: FabricSettings, error: JournalDamaged) -> NoReturn:
    fail(f"{settings.data_directory}: {error}", error.hint)


def confirm(prompt: str) -> None:
    """Prompt for confirmation. Exit if the user declines or standard input is not a terminal."""
    if sys.stdin is None or not sys.stdin.isatty():
        fail(f"{prompt}: cannot prompt without a terminal", "pass --yes to confirm", EXIT_USAGE)
    if not click.confirm(escape(prompt), err=True):
        fail("nothing was done", "mhsm-fabric status")


def poll(settings: FabricSettings, client: EnclaveClient, before: PoolSnapshot | None = None) -> PoolSnapshot:
    """Poll all partitions and return the pool's state. Takes at most twice the RPC timeout.

    The poll is retried once if a partition does not respond. A healthy partition can miss the first poll for
    two reasons: connecting can exceed the deadline on a busy machine, and a partition can reject a status
    request while other processes are also polling it.
    """
    from fabric_controller.observe import initial_snapshot, observe

    snapshot, _ = observe(before or initial_snapshot(settings.indexes), client.get_status_of_all())
    if snapshot.responding_count < len(settings.indexes):
        snapshot, _ = observe(snapshot, client.get_status_of_all())
    return snapshot


def poll_or_exit(settings: FabricSettings, client: EnclaveClient, *, definite: bool = True) -> PoolSnapshot:
    """Return the pool's current state, or exit with an error if no partition responds.

    ``definite`` must be false if the command has already acted on the pool.
    """
    snapshot = poll(settings, client)
    if snapshot.responding_count == 0:
        fail("no partition responds", "mhsm up\nmhsm-fabric status", EXIT_UNREACHABLE, definite=definite)
    return snapshot


def check_partition(settings: FabricSettings, partition: int) -> None:
    """Raise a usage error if the pool has no partition with this index."""
    if partition not in settings.indexes:
        raise click.BadParameter(f"the pool has no partition {partition}", param_hint="PARTITION")
