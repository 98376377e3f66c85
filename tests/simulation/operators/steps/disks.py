"""Ends a history with recoveries from one disk: the newest, and one that has lagged."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path

from hsm_pool.common.settings import DISK_COPY_FILE
from hsm_pool.partition.backup import disk_copy
from hsm_pool.partition.backup.contents import all_objects
from hsm_pool.partition.core.access.roles import ADMINISTRATOR
from hsm_pool.partition.core.model import REFILL, RESTORE, RestorePhase
from hsm_pool.partition.core.state import State
from hsm_pool.partition.firmware.image import SECURITY_VERSION
from tests.simulation.operators.pool import Pool
from tests.simulation.operators.steps import ceremonies, keys
from tests.simulation.operators.world import World


def _circumstances(state: State) -> list[str]:
    pool = state.pool()
    restore = state.get(RESTORE)
    found = {
        "a half-done restore": restore and not restore.phase.over,
        "a half-done rotation": pool.next_epoch > pool.epoch,
        "a drain": pool.drained,
        "a half-filled region": state.get(REFILL),
        "a replacement": pool.admissions,
        "a raised floor": pool.security_version_floor > SECURITY_VERSION,
        "a second region": state.region,
    }
    return [name for name, applies in found.items() if applies]


def check(world: World, source: Pool, newest: int) -> None:
    """``newest`` is the source's last transaction that the ledger knows of."""
    node = _recover(world, source, newest).nodes[0]
    for name in sorted(world.ledger.names):
        world.ledger.check(name, keys.read(world, [node], name))
    _stop(node.pool)
    sequences = range(1, newest + 1)
    half_done = [n for n in sequences if "half-done" in " ".join(_circumstances(source.store.state(n)))]
    if half_done or world.scheduler.draw.random() < 0.3:
        _stop(_recover(world, source, world.scheduler.draw.choice(half_done or sequences)))


def _stop(pool: Pool) -> None:
    for node in pool.nodes:
        node.kill()


def _recover(world: World, source: Pool, sequence: int) -> Pool:
    copy = disk_copy.extract(source.nodes[0].settings.pool_id, source.store.table(sequence))
    pool = world.new_pool("recovered")
    node = pool.nodes[0]
    world.wait(lambda: node.state == "PROVISIONED")
    Path(node.settings.data_directory, DISK_COPY_FILE).write_bytes(copy.serialize())
    ceremonies.perform(world, node, "recovery")
    assert world.wait(pool.serves), f"a pool does not serve after a disk's recovery: {pool}"
    state = pool.store.state()
    assert not _circumstances(state), f"a recovery carries over too much: {_circumstances(state)}"
    expected = _after_any_restore(source, sequence)
    assert _objects(state) == _objects(expected), f"a recovered object differs: at transaction {sequence}"
    own = {("client/administrator", ADMINISTRATOR.role_definition_id, "/")}
    assert _roles(state) == _roles(expected) | own, f"a recovered role differs: at transaction {sequence}"
    generation = ["a new generation"] * (copy.header.generation > 1)
    for name in [*_circumstances(source.store.state(sequence)), *generation, "any state"]:
        world.counts[f"checked: disk recovered with {name}"] += 1
    return pool


def _after_any_restore(source: Pool, sequence: int) -> State:
    """A committed restore is acknowledged, so the recovery must reach what the source itself has reached."""
    restore = source.store.state(sequence).get(RESTORE)
    if restore and restore.phase in {RestorePhase.REMOVING, RestorePhase.PLACING}:
        return _after_any_restore(source, sequence + 1)
    return source.store.state(sequence)


def _objects(state: State) -> list[object]:
    return [
        (each.record, [replace(version, sealed_material=None) for version in each.versions])
        for each in all_objects(state)
    ]


def _roles(state: State) -> set[tuple[str, str, str]]:
    assignments = (each for record in state.access_records() for each in record.assignments)
    return {(each.principal_id, each.role_definition_id, each.scope) for each in assignments}
