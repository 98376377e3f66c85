"""Builds and prints the suggested commands and hints that are shown after a command's output."""

from __future__ import annotations

import itertools
import os
import re
from pathlib import Path

import click
from click.core import ParameterSource

from hsm_pool.cli.common.terminal import echo, escape
from hsm_pool.client.command_lines import Placeholder, command, for_pool, join, with_option, words
from hsm_pool.errors import (
    CertificateInProgress,
    DeletedKeyNotFound,
    InvalidField,
    KeyExists,
    KeyNotFound,
    KeyNotUsable,
    KeySoftDeleted,
    LimitExceeded,
    ManagedByCertificate,
    MHSMError,
    OperationNotPermitted,
    PermissionDenied,
    PurgeProtected,
    RotationPolicyMissing,
    SecretDisabled,
    VaultExists,
    VaultNotFound,
)

COMMAND = re.compile(r"(?:mhsm|mhsm-fabric|openssl|apt-get) [a-z]|curl -")
"""Matches a line that is a runnable command. Any other line is a hint."""
NEW_FILE = click.Path(path_type=Path)
"""The type of an option that names an output file, which must not exist."""
_PLAIN_NAME = re.compile(r"[a-z][a-z0-9.-]{0,99}")


def current_data_dir() -> Path | None:
    """Return the data directory of the command that is running, if it takes one."""
    context = click.get_current_context(silent=True)
    return context.params.get("data_dir") if context else None


def hint_lines(next_steps: str) -> list[str]:
    """Split ``next_steps`` into its non-empty lines, at newline characters only.

    Other line separators, such as U+2028, can only come from user input. They are escaped when printed.
    """
    return [line for line in next_steps.split("\n") if line]


def print_next_steps(next_steps: str) -> None:
    """Print each line with the prefix "next:" for a command or "hint:" for other text."""
    for line in hint_lines(next_steps):
        echo(f"{'next' if COMMAND.match(line) else 'hint'}: {line}", err=True)


def with_pool_options(next_steps: str) -> str:
    """Make each suggested command use this command's pool, vault and principal, and write only new files."""
    lines = hint_lines(_escape_newlines_of_arguments(next_steps))
    renamed: dict[str, str] = {}
    return "\n".join(_add_pool_options(_with_new_files(line, renamed)) for line in lines)


def _with_new_files(line: str, renamed: dict[str, str]) -> str:
    """Number each output file that exists already. ``renamed`` collects them for the lines that follow."""
    context = click.get_current_context(silent=True)
    if not context or not COMMAND.match(line):
        return line
    parts = line.split(" ")
    for option, name in itertools.pairwise(parts):
        if option.startswith("--") and _PLAIN_NAME.fullmatch(name) and os.path.lexists(name):
            options = _options(_command_of(context, line)).values()
            if any(option in each.opts and each.type is NEW_FILE for each in options):
                stem, dot, suffix = name.partition(".")
                numbered = (f"{stem}-{number}{dot}{suffix}" for number in itertools.count(2))
                renamed[name] = next(itertools.filterfalse(os.path.lexists, numbered))
    return " ".join(
        renamed.get(part, part) if before.startswith("--") else part
        for before, part in itertools.pairwise(["", *parts])
    )


def _escape_newlines_of_arguments(next_steps: str) -> str:
    """Escape newlines of this command's arguments in ``next_steps``, where they would start another hint."""
    context = click.get_current_context(silent=True)
    for value in context.params.values() if context else ():
        for argument in map(str, value if isinstance(value, tuple) else (value,)):
            if "\n" in argument:
                next_steps = next_steps.replace(argument, escape(argument))
    return next_steps


def command_line_with(template: str, *values: object) -> str:
    """Return the current command line with one option changed, to suggest that the user runs it again.

    ``template`` is the option, as in "--partition {}". The result omits --json, --data-dir and --as.
    :func:`with_pool_options` adds --data-dir and --as again before the suggestion is printed.
    """
    context = click.get_current_context()
    arguments = context.command_path.split()
    for parameter in context.command.params:
        name, option = str(parameter.name), parameter.opts[0]
        typed = context.get_parameter_source(name) is ParameterSource.COMMANDLINE
        if not typed or name in {"data_dir", "client", "as_json"} or option == template.partition(" ")[0]:
            continue
        # click does not store the value of a flag that only runs a callback, such as --ignore-env.
        value = context.params.get(name, True)
        if isinstance(parameter, click.Option) and parameter.is_flag:
            arguments.append(
                parameter.secondary_opts[0] if parameter.secondary_opts and not value else option
            )
        else:
            arguments += words(option + " {}" if isinstance(parameter, click.Option) else "{}", value)
    return join([*arguments, *words(template, *values)])


def _add_pool_options(line: str) -> str:
    context = click.get_current_context(silent=True)
    if not context or not COMMAND.match(line):
        return line

    def given(name: str) -> object:
        is_typed = context.get_parameter_source(name) is ParameterSource.COMMANDLINE
        return context.params[name] if is_typed else None

    vault = context.params.get("vault") or given("vault")  # MHSM_VAULT can set it, and --vault '' clears it
    if vault is not None and "vault" in _options(_command_of(context, line)):
        line = with_option(line, "--vault", vault)
    line = for_pool(line, given("data_dir"))
    credentials = {name: value for name in ("client", "token_file") if (value := given(name))}
    if credentials and " --as " not in line and _is_for_same_principal(context, line):
        accepted = _options(_command_of(context, line))
        for name in filter(accepted.__contains__, credentials):
            line = with_option(line, accepted[name].opts[0], credentials[name])
    return line


def _is_for_same_principal(context: click.Context, line: str) -> bool:
    """A step in another group that an administrator runs by default, such as granting a role, is not."""
    if line.split()[1] in context.command_path.split():
        return True
    clients = (_options(each).get("client") for each in (context.command, _command_of(context, line)))
    return all(client and client.default == "application" for client in clients)


def _command_of(context: click.Context, line: str) -> click.Command | None:
    program, *arguments = line.split()
    found: click.Command | None = context.find_root().command if program == "mhsm" else None
    for word in arguments:
        if isinstance(found, click.Group):
            found = found.get_command(context, word)
    return found


def _options(found: click.Command | None) -> dict[str | None, click.Option]:
    return {each.name: each for each in getattr(found, "params", ()) if isinstance(each, click.Option)}


def hints_for_error(error: MHSMError, named: str) -> str:
    """Return the next steps for a rejected request, or "". ``named`` is the key, or a placeholder."""
    if "fault_id" in error.metadata:
        return ""  # an injected denial is not fixed by a role
    if error.metadata.get("condition") == "unmet":
        vault_scope = "/".join(error.metadata["scope"].split("/")[:3])
        return command("mhsm role assignment list --scope {}", vault_scope)
    context = click.get_current_context(silent=True)
    vault = context.params.get("vault") if context else None
    if isinstance(error, PermissionDenied) and "address" in error.metadata:
        return firewall_hints(vault or Placeholder("NAME"), error.metadata["address"])
    if isinstance(error, PermissionDenied) and "scope" in error.metadata and not vault:
        return (
            "the caller needs a role with that action; the access report shows who was denied\n"
            "mhsm access report\nmhsm role assignment create --help"
        )
    if not context or not vault:
        return _key_and_role_hints(error, named)
    if isinstance(error, PermissionDenied | VaultNotFound):
        return "there may be no such vault\nmhsm vault list\nmhsm role assignment create --help"
    kind = context.command_path.split()[1:-1]
    if kind[:1] in (["key"], ["crypto"]):
        return _key_and_role_hints(error, named)
    return _vault_object_hints(error, kind, named)


def firewall_hints(vault: str, address: str) -> str:
    return command(
        "mhsm vault update {} --allow-network {}\n"
        "that replaces the allowed networks: repeat the option for each one, or use --allow-all-networks",
        vault,
        address,
    )


def _key_and_role_hints(error: MHSMError, named: str) -> str:
    named = error.metadata.get("version_name") or error.metadata.get("key", named)
    key = named.removeprefix("keys/").partition("/versions/")[0] if "/" in named else named
    match error:
        case KeyNotUsable(metadata={"cause": "disabled"}):
            return command("mhsm key update {} --enable", named)
        case KeySoftDeleted() | KeyExists(metadata={"state": "deleted"}):
            return command("mhsm key recover {}\nmhsm key purge {}", key, key)
        case KeyNotUsable() | KeyExists(metadata={"state": "active"}) | OperationNotPermitted():
            return command("mhsm key show {}", named)
        case KeyNotFound():
            return "mhsm key list"
        case DeletedKeyNotFound():
            return "mhsm key list-deleted\na key must be deleted before it is purged"
        case PurgeProtected():
            return command("mhsm key show-deleted {}", key)
        case ManagedByCertificate():
            return command("mhsm certificate show {}", key)
        case RotationPolicyMissing():
            return command("mhsm key rotation-policy update {} --time-after-create P90D", key)
        case LimitExceeded(metadata={"limit": "keys"}):
            return "mhsm key list-deleted\nmhsm key purge NAME"
        case VaultExists(metadata={"state": "deleted"}):
            return command("mhsm vault recover {}\nmhsm vault purge {}", named, named)
        case VaultExists():
            return command("mhsm vault show {}", named)
        case VaultNotFound():
            return "mhsm vault list"
        case InvalidField(metadata={"field": "data_actions" | "not_data_actions"}):
            return 'mhsm role definition show "Crypto User"\nall data actions: mhsm help built-in-roles'
        case _:
            return ""


def _vault_object_hints(error: MHSMError, kind: list[str], named: str) -> str:
    """Return the next steps for an error about a secret or certificate. ``kind`` is the command group."""
    match error:
        case SecretDisabled():
            version = error.metadata.get("version_name", "").rpartition("/")[2] or None
            return command("mhsm {} update {} --version {} --enable", kind, named, version)
        case KeySoftDeleted() | KeyExists(metadata={"state": "deleted"}):
            return command("mhsm {} recover {}\nmhsm {} purge {}", kind, named, kind, named)
        case ManagedByCertificate():
            return command("mhsm certificate show {}", named)
        case InvalidField(metadata={"field": "policy.issuer.name"}):
            return "mhsm certificate issuer list\nmhsm certificate issuer set NAME"
        case CertificateInProgress():
            return command("mhsm certificate request {}\nmhsm certificate cancel {}", named, named)
        case DeletedKeyNotFound():
            return command("mhsm {} list-deleted", kind)
        case KeyNotFound() if click.get_current_context().params.get("version"):
            return command("mhsm {} versions {}", kind, named)
        case KeyNotFound():
            return command("mhsm {} list", kind)
        case _:
            return ""
