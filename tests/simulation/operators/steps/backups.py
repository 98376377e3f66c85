"""Backups and restores, and the recovery of each backup in a new pool."""

from __future__ import annotations

import json
import os
from dataclasses import dataclass, field
from random import Random

from hsm_pool.client import calls
from hsm_pool.client.builders import backup_calls
from hsm_pool.errors import MHSMError
from hsm_pool.partition.backup.contents import all_objects
from hsm_pool.partition.core.model import RestorePhase
from security_domain import container
from tests.simulation.operators.history import Step
from tests.simulation.operators.ledger import Key
from tests.simulation.operators.node import Node
from tests.simulation.operators.steps import ceremonies, keys
from tests.simulation.operators.world import Skipped, World


@dataclass(frozen=True)
class Backup:
    manifest: bytes
    """For the backup of one key, the whole backup."""
    part: bytes
    file: bytes
    """The security domain of its time."""
    keys: dict[str, Key]
    """What the store held at the backup's sequence number."""
    incomplete: set[str] = field(default_factory=set)
    """The keys that the operator was warned about."""


def procedure(draw: Random, region: str) -> list[Step]:
    partition = draw.randrange(3)
    if draw.random() < 0.2:
        return [Step("back-up-key", region, partition, draw.choice(keys.NAMES))]
    steps = [Step(kind, region, partition) for kind in ("start-backup", "read-backup", "finish-backup")]
    if draw.random() < 0.4:
        last = draw.choice(["commit-restore", "commit-restore", "cancel-restore"])
        steps += [
            Step(kind, "primary", draw.randrange(3)) for kind in ("start-restore", "stage-restore", last)
        ]
    return steps


def _acknowledged(node: Node, manifest: bytes, part: bytes = b"") -> Backup:
    fields = json.loads(manifest)
    store = node.pool.store
    files = [each.security_domain_file for each in store.headers if each.generation == fields["generation"]]
    stored = {
        str(each.record.object_id): Key(
            each.record.deleted, {version.version_id: version.enabled for version in each.versions}
        )
        for each in all_objects(store.state(fields["sequence"]))
    }
    return Backup(manifest, part, files[-1], stored)


def back_up_key(world: World, node: Node, name: str) -> None:
    world.key_backups.append(
        (name, _acknowledged(node, node.call(backup_calls.backup_key(name), keys.CLIENT)))
    )


def start_backup(world: World, node: Node, _: str = "") -> None:
    started = node.call(backup_calls.start_backup(os.urandom(16).hex()))
    assert started.parts == 1
    world.procedures["backup", node] = started.backup_id


def read_backup(world: World, node: Node, _: str = "") -> None:
    backup_id = world.procedure("backup", node)
    world.procedures["part", backup_id] = node.call(backup_calls.read_backup_part(backup_id, 0))


def finish_backup(world: World, node: Node, _: str = "") -> None:
    backup_id = world.procedure("backup", node)
    part = world.procedure("part", backup_id)
    finished = node.call(backup_calls.finish_backup(backup_id))
    backup = _acknowledged(node, finished.manifest, part)
    backup.incomplete.update(version.partition("/")[0] for version in finished.unreadable_versions)
    world.backups.append(backup)


def start_restore(world: World, node: Node, _: str) -> None:
    complete = [backup for backup in world.backups if not backup.incomplete]
    if not complete:
        raise Skipped
    backup = complete[node.index % len(complete)]
    restore = node.call(backup_calls.start_restore(backup.manifest))
    world.procedures["restore", node.pool] = restore.restore_id, backup


def stage_restore(world: World, node: Node, _: str) -> None:
    restore_id, backup = world.procedure("restore", node.pool)
    node.call(backup_calls.stage_restore_part(restore_id, 0, backup.part, accept_exceptions=True))


def commit_restore(world: World, node: Node, _: str) -> None:
    restore_id, backup = world.procedure("restore", node.pool)
    del world.procedures["restore", node.pool]
    began = world.scheduler.tick()
    try:
        node.call(backup_calls.commit_restore(restore_id))
    except MHSMError as error:
        if not error.definite:
            world.ledger.note_restore(backup.keys, began, is_certain=False)
        raise
    world.ledger.note_restore(backup.keys, began, is_certain=True)


def cancel_restore(world: World, node: Node, _: str) -> None:
    node.call(backup_calls.cancel_restore(world.procedure("restore", node.pool)[0]))


def end_restore(world: World, node: Node) -> None:
    """Cancel a restore that was not committed, and wait for any restore to end."""

    def is_over() -> bool:
        restore = node.call(backup_calls.get_restore())
        if restore and restore.phase == RestorePhase.STAGING:
            node.call(backup_calls.cancel_restore(restore.restore_id))
        return restore is None or RestorePhase(restore.phase).over

    assert world.wait(is_over), f"a restore does not end: {node.pool}"


def restore(world: World, node: Node, backup: Backup) -> None:
    restore_id = node.call(backup_calls.start_restore(backup.manifest)).restore_id
    node.call(backup_calls.stage_restore_part(restore_id, 0, backup.part, accept_exceptions=True))
    node.call(backup_calls.commit_restore(restore_id))
    end_restore(world, node)


def check(world: World) -> None:
    """Take a last backup. Every partition accepts every backup, and a new pool restores it."""
    nodes = [node for pool in world.regions.values() for node in pool.nodes]
    last = world.scheduler.draw.choice(nodes)
    for step in (start_backup, read_backup, finish_backup):
        step(world, last)
    assert not world.backups[-1].incomplete, f"sound firmware cannot back up a key: {last}"
    for node in nodes:
        for backup in world.backups:
            checked = node.call(backup_calls.check_restore(backup.manifest))
            expected = container.parse(backup.file).backup_public_key
            assert checked.backup_public_key == expected, f"a backup has the wrong key: at {node}"
    for node in nodes:
        node.kill()
    backups = [*world.backups, *(backup for _, backup in world.key_backups)]
    for file in dict.fromkeys(backup.file for backup in backups):
        _recover(world, file)


def _recover(world: World, file: bytes) -> None:
    pool = world.new_pool("recovered", {"sealing": world.sealing})
    node = pool.nodes[0]
    world.wait(lambda: node.state == "PROVISIONED")
    ceremonies.perform(world, node, "recovery", file)
    assert world.wait(pool.serves), f"a recovered pool does not serve: {pool}"
    for name, backup in world.key_backups:
        if backup.file == file:
            node.call(backup_calls.restore_key(backup.manifest), keys.CLIENT)
            _check_restored(world, node, backup, name)
            node.call(calls.delete_key(name), keys.CLIENT)
            node.call(calls.purge_deleted_key(name), keys.CLIENT)
            world.counts["checked: key backup restored in a new pool"] += 1
    for backup in world.backups:
        if backup.file == file:
            restore(world, node, backup)
            for name in sorted(world.ledger.names - backup.incomplete):
                _check_restored(world, node, backup, name)
            world.counts["checked: backup restored in a new pool"] += 1
    for each in pool.nodes:
        each.kill()


def _check_restored(world: World, node: Node, backup: Backup, name: str) -> None:
    found = keys.read(world, [node], name)
    assert found == backup.keys.get(name), f"a restored key differs: {found}, not {backup.keys.get(name)}"


STEPS = {
    "back-up-key": back_up_key,
    "start-backup": start_backup,
    "read-backup": read_backup,
    "finish-backup": finish_backup,
    "start-restore": start_restore,
    "stage-restore": stage_restore,
    "commit-restore": commit_restore,
    "cancel-restore": cancel_restore,
}
