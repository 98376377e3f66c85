"""The commands that secrets and certificates share: listing, soft delete, backup and restore."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from hsm_pool.cli.common.files import refuse_existing, write_new
from hsm_pool.cli.common.input_files import read_bounded
from hsm_pool.cli.common.options import EXISTING_FILE, NEW_FILE, CommonOptions, request_id_option, yes_option
from hsm_pool.cli.common.prompts import confirm_by_name
from hsm_pool.cli.vaults.vault_objects import document, in_vault, plain_name, resource_name
from hsm_pool.client.command_lines import command
from hsm_pool.limits import KEY_BACKUP_BYTES_MAX

if TYPE_CHECKING:
    from hsm_pool.client.pool import Pool


@dataclass(frozen=True, slots=True)
class ClientMethods:
    list: Callable[[str], Iterable[Any]]
    list_versions: Callable[[str], Iterable[Any]]
    list_deleted: Callable[[str], Iterable[Any]]
    delete: Callable[[str, str], Any]
    recover: Callable[[str, str], Any]
    purge: Callable[[str, str], None]
    backup: Callable[[str], bytes]
    restore: Callable[[str, bytes, str], Any]


@dataclass(frozen=True, slots=True)
class ObjectType:
    """Describes one object type (secret or certificate) to the commands that both types share."""

    word: str
    """Either "secret" or "certificate". It names the command group."""
    methods: Callable[[Pool], ClientMethods]
    show_command: str
    """The command that shows one object."""
    show: Callable[[Any, CommonOptions, str, str], None]
    """Prints an object, given the common options, a headline and the suggested next command."""
    show_list: Callable[..., None]
    """Prints a list of objects. If called with ``versions=True``, it prints one object's versions."""
    as_dict: Callable[[Any], dict[str, Any]]
    """Returns an object as --json shows it."""
    purge_question: str
    help: Mapping[str, str]
    """The help text of the commands list, versions, delete, list-deleted and backup, by command name."""

    def resource(self, vault: str, name: str) -> str:
        return resource_name(vault, f"{self.word}s", name)


def add_object_commands(group: click.Group, kind: ObjectType) -> None:
    """Add list, versions, delete, list-deleted, recover, purge, backup and restore to a group."""
    _add_listing(group, kind)
    _add_soft_delete(group, kind)
    _add_backup(group, kind)


def _add_listing(group: click.Group, kind: ObjectType) -> None:
    @group.command("list", help=kind.help["list"])
    @in_vault
    def list_(vault: str, common: CommonOptions) -> None:
        with common.connect() as pool:
            objects = list(kind.methods(pool).list(vault))
        kind.show_list(objects, common)

    @group.command("versions", help=kind.help["versions"])
    @click.argument("name")
    @in_vault
    def versions(name: str, vault: str, common: CommonOptions) -> None:
        with common.connect() as pool:
            objects = list(kind.methods(pool).list_versions(kind.resource(vault, name)))
        kind.show_list(objects, common, versions=True)


def _add_soft_delete(group: click.Group, kind: ObjectType) -> None:
    word = kind.word

    @group.command("delete", help=kind.help["delete"])
    @click.argument("name")
    @request_id_option
    @in_vault
    def delete(name: str, vault: str, request_id: str, common: CommonOptions) -> None:
        with common.connect() as pool:
            deleted = kind.methods(pool).delete(kind.resource(vault, name), request_id)
        _show_deleted(kind, [deleted], common, command("mhsm {} recover {}", word, name))

    @group.command("list-deleted", help=kind.help["list-deleted"])
    @in_vault
    def list_deleted(vault: str, common: CommonOptions) -> None:
        with common.connect() as pool:
            deleted = list(kind.methods(pool).list_deleted(vault))
        _show_deleted(kind, deleted, common, "")

    @group.command("recover", help=f"Recover a soft-deleted {word}.")
    @click.argument("name")
    @request_id_option
    @in_vault
    def recover(name: str, vault: str, request_id: str, common: CommonOptions) -> None:
        with common.connect() as pool:
            recovered = kind.methods(pool).recover(kind.resource(vault, name), request_id)
        kind.show(
            recovered,
            common,
            f"recovered {recovered.name}",
            command("mhsm {} {} {}", word, kind.show_command, name),
        )

    @group.command("purge", help=f"Permanently delete a soft-deleted {word}.")
    @click.argument("name")
    @yes_option
    @request_id_option
    @in_vault
    def purge(name: str, vault: str, yes: bool, request_id: str, common: CommonOptions) -> None:
        if not yes:
            confirm_by_name(kind.purge_question, name, command("mhsm {} purge {} --yes", word, name))
        with common.connect() as pool:
            kind.methods(pool).purge(kind.resource(vault, name), request_id)
        next_steps = command("mhsm {} list", word)
        common.report({"purged": name}, text=f"purged {name}", next_steps=next_steps)


def _add_backup(group: click.Group, kind: ObjectType) -> None:
    word = kind.word

    @group.command("backup", help=kind.help["backup"])
    @click.argument("name")
    @click.option("--output", type=NEW_FILE, required=True, help="File to create for the backup.")
    @in_vault
    def backup(name: str, vault: str, output: Path, common: CommonOptions) -> None:
        refuse_existing(output)
        with common.connect() as pool:
            write_new(output, kind.methods(pool).backup(kind.resource(vault, name)))
        text, next_steps = f"wrote {output}", command("mhsm {} restore --file {}", word, output)
        common.report({"output": str(output)}, text=text, next_steps=next_steps)

    @group.command("restore", help="Restore a backup into any vault of the pool.")
    @click.option("--file", type=EXISTING_FILE, required=True, help="File with the backup.")
    @request_id_option
    @in_vault
    def restore(vault: str, file: Path, request_id: str, common: CommonOptions) -> None:
        blob = read_bounded(file, KEY_BACKUP_BYTES_MAX)
        with common.connect() as pool:
            restored = kind.methods(pool).restore(vault, blob, request_id)
        kind.show(restored, common, f"restored {restored.name}", command("mhsm {} list", word))


def _show_deleted(kind: ObjectType, deleted: list[Any], common: CommonOptions, next_steps: str) -> None:
    word = kind.word
    lines = [
        f"{plain_name(getattr(entry, word).name)} is soft-deleted; it will be purged at "
        f"{entry.scheduled_purge_time.ToJsonString()}"
        for entry in deleted
    ]
    result = [{**document(entry), word: kind.as_dict(getattr(entry, word))} for entry in deleted]
    text = lines or f"no {word} is soft-deleted"
    common.report({f"deleted_{word}s": result}, text=text, next_steps=next_steps)
