"""Builds and prints the suggested commands and hints that are shown after a command's output."""

from __future__ import annotations

import re
import shlex

import click
from click.core import ParameterSource

from hsm_pool.cli.common.terminal import echo, escape
from hsm_pool.client import command_lines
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


quote = command_lines.quote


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
    """Add this command's --data-dir, --as and --vault to each suggested command that accepts them."""
    lines = hint_lines(_escape_newlines_of_arguments(next_steps))
    return "\n".join(_add_pool_options(line).replace("\n", escape("\n")) for line in lines)


def given_data_directory() -> str:
    """Return " --data-dir PATH" if the current command line has that option, and otherwise "".

    Append the result to a suggested command that is known to accept the option. This is faster than leaving
    it to :func:`with_pool_options`, which imports the suggested command to look up its options.
    """
    context = click.get_current_context(silent=True)
    if not context or context.get_parameter_source("data_dir") is not ParameterSource.COMMANDLINE:
        return ""
    return f" --data-dir {quote(context.params['data_dir'])}"


def _escape_newlines_of_arguments(next_steps: str) -> str:
    """Escape newlines of this command's arguments in ``next_steps``, where they would start another hint."""
    context = click.get_current_context(silent=True)
    for value in context.params.values() if context else ():
        for argument in map(str, value if isinstance(value, tuple) else (value,)):
            if "\n" in argument:
                for spelling in (shlex.quote(argument), argument):
                    next_steps = next_steps.replace(spelling, escape(spelling))
    return next_steps


def command_line_with(changed: str) -> str:
    """Return the current command line with one option changed, to suggest that the user runs it again.

    ``changed`` is the option with its new value, as "--option value". The result omits --json, --data-dir and
    --as. :func:`with_pool_options` adds --data-dir and --as again before the suggestion is printed.
    """
    context = click.get_current_context()
    words = [context.command_path]
    for parameter in context.command.params:
        name, option = str(parameter.name), parameter.opts[0]
        typed = context.get_parameter_source(name) is ParameterSource.COMMANDLINE
        if not typed or name in {"data_dir", "client", "as_json"} or option == changed.partition(" ")[0]:
            continue
        # click does not store the value of a flag that only runs a callback, such as --ignore-env.
        value = context.params.get(name, True)
        if isinstance(parameter, click.Option) and parameter.is_flag:
            words.append(parameter.secondary_opts[0] if parameter.secondary_opts and not value else option)
        else:
            values = value if isinstance(value, tuple) else (value,)
            words += [f"{option} {quote(item)}" for item in values]
    return " ".join((*words, changed))


def _add_pool_options(line: str) -> str:
    context = click.get_current_context(silent=True)
    if not context or not COMMAND.match(line) or line.endswith("--help"):
        return line
    options = "".join(
        f" {option} {quote(context.params[name])}"
        for name, option in (("vault", "--vault"), ("data_dir", "--data-dir"), ("client", "--as"))
        if option not in line.split()
        and (context.get_parameter_source(name) is ParameterSource.COMMANDLINE or _is_vault(context, name))
        and _accepts_option(context, line.split(), name)
    )
    return line + options


def _is_vault(context: click.Context, name: str) -> bool:
    """Return whether ``name`` is --vault, and either the command line or MHSM_VAULT has selected one."""
    return name == "vault" and bool(context.params.get(name))


def _accepts_option(context: click.Context, words: list[str], name: str) -> bool:
    """Return whether the suggested command ``words`` should inherit the current command's option ``name``.

    --as is inherited only within the same command group, because a client that may use a key, for example,
    may lack the permission to run ``mhsm role`` commands.
    """
    if words[0] == "mhsm-fabric":
        return name == "data_dir"
    if words[0] != "mhsm" or (name == "client" and words[1] not in context.command_path.split()):
        return False
    command: click.Command | None = context.find_root().command
    for word in words[1:]:
        if not isinstance(command, click.Group):
            break
        command = command.get_command(context, word)
    return command is not None and any(parameter.name == name for parameter in command.params)


def hints_for_error(error: MHSMError, named: str) -> str:
    """Return the next steps for a rejected request, or "". ``named`` is the key, or "NAME" for a file."""
    if "fault_id" in error.metadata:
        return ""  # an injected denial is not fixed by a role
    if error.metadata.get("condition") == "unmet":
        vault_scope = "/".join(error.metadata["scope"].split("/")[:3])
        return f"mhsm role assignment list --scope {quote(vault_scope)}"
    context = click.get_current_context(silent=True)
    vault = context.params.get("vault") if context else None
    if isinstance(error, PermissionDenied) and "address" in error.metadata:
        return firewall_hints(vault or "NAME", error.metadata["address"])
    if not context or not vault:
        return _key_and_role_hints(error, named)
    if isinstance(error, PermissionDenied | VaultNotFound):
        return "there may be no such vault\nmhsm vault list\nmhsm role assignment create --help"
    kind = " ".join(context.command_path.split()[1:-1])
    if kind.partition(" ")[0] in {"key", "crypto"}:
        return _key_and_role_hints(error, named)
    return _vault_object_hints(error, kind, named)


def firewall_hints(vault: str, address: str) -> str:
    return (
        f"mhsm vault update {quote(vault)} --allow-network {quote(address)}\n"
        "that replaces the allowed networks: repeat the option for each one, or use --allow-all-networks"
    )


def _key_and_role_hints(error: MHSMError, named: str) -> str:
    named = error.metadata.get("key", named)
    key = named.removeprefix("keys/").partition("/versions/")[0]
    match error:
        case KeyNotUsable(metadata={"cause": "disabled"}):
            return f"mhsm key update {quote(named)} --enable"
        case KeySoftDeleted() | KeyExists(metadata={"state": "deleted"}):
            return f"mhsm key recover {quote(key)}\nmhsm key purge {quote(key)}"
        case KeyNotUsable() | KeyExists(metadata={"state": "active"}) | OperationNotPermitted():
            return f"mhsm key show {quote(named)}"
        case KeyNotFound():
            return "mhsm key list"
        case DeletedKeyNotFound():
            return "mhsm key list-deleted\na key must be deleted before it is purged"
        case PurgeProtected():
            return f"mhsm key show-deleted {quote(key)}"
        case ManagedByCertificate():
            return f"mhsm certificate show {quote(key)}"
        case RotationPolicyMissing():
            return f"mhsm key rotation-policy update {quote(key)} --time-after-create P90D"
        case LimitExceeded(metadata={"limit": "keys"}):
            return "mhsm key list-deleted\nmhsm key purge NAME"
        case VaultExists(metadata={"state": "deleted"}):
            return f"mhsm vault recover {quote(named)}\nmhsm vault purge {quote(named)}"
        case VaultExists():
            return f"mhsm vault show {quote(named)}"
        case VaultNotFound():
            return "mhsm vault list"
        case InvalidField(metadata={"field": "data_actions" | "not_data_actions"}):
            return 'mhsm role definition show "Crypto User"\nall data actions: mhsm help built-in-roles'
        case _:
            return ""


def _vault_object_hints(error: MHSMError, kind: str, named: str) -> str:
    """Return the next steps for an error about a secret or certificate. ``kind`` is the command group."""
    match error:
        case SecretDisabled():
            return f"mhsm {kind} update {quote(named)} --enable"
        case KeySoftDeleted() | KeyExists(metadata={"state": "deleted"}):
            return f"mhsm {kind} recover {quote(named)}\nmhsm {kind} purge {quote(named)}"
        case ManagedByCertificate():
            return f"mhsm certificate show {quote(named)}"
        case InvalidField(metadata={"field": "policy.issuer.name"}):
            return "mhsm certificate issuer list\nmhsm certificate issuer set NAME"
        case CertificateInProgress():
            return f"mhsm certificate request {quote(named)}\nmhsm certificate cancel {quote(named)}"
        case DeletedKeyNotFound():
            return f"mhsm {kind} list-deleted"
        case KeyNotFound() if click.get_current_context().params.get("version"):
            return f"mhsm {kind} versions {quote(named)}"
        case KeyNotFound():
            return f"mhsm {kind} list"
        case _:
            return ""
