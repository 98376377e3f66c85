"""The users' changes to keys."""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from random import Random
from typing import Any

from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, utils
from cryptography.hazmat.primitives.serialization import load_der_public_key

from hsm_pool.client import calls
from hsm_pool.errors import DeletedKeyNotFound, KeyNotFound, KeyNotUsable
from tests.simulation.operators import images
from tests.simulation.operators.history import Step
from tests.simulation.operators.ledger import Key
from tests.simulation.operators.node import Node
from tests.simulation.operators.world import Skipped, World

NAMES = (images.AFFECTED, "signer")
CLIENT = "application"
_DIGEST = bytes(32)
_WHILE_ACTIVE = ("create", *["enable", "disable"] * 2, *["delete"] * 3)
_AFTER = {"delete": ("recover", "recover", "purge"), "purge": ("create",)}
_LIFECYCLE = {
    "delete": calls.delete_key,
    "recover": calls.recover_deleted_key,
    "purge": calls.purge_deleted_key,
}


def procedure(draw: Random, region: str, name: str = "") -> list[Step]:
    name = name or draw.choice(NAMES)
    verb = ""
    steps = []
    length = draw.randint(1, 3)
    while len(steps) < length or (verb == "delete" and draw.random() < 0.8):
        verb = draw.choice(_AFTER.get(verb, _WHILE_ACTIVE))
        steps.append(Step(verb, region, draw.randrange(3), name))
    return steps


def update_and_deletion(draw: Random, region: str, name: str) -> list[Step]:
    """Like :func:`procedure`, but each pair of an update and a way to delete is frequent."""
    update = draw.choice([[], ["create"], ["enable"], ["disable"], ["disable"]])
    deletion = draw.choice([[], ["delete"], *[["delete", "recover"], ["delete", "purge"]] * 2])
    return [Step(verb, region, draw.randrange(3), name) for verb in update + deletion]


def creation(draw: Random, region: str, name: str) -> list[Step]:
    verbs = draw.choice([["create"], ["create", "disable"]])
    return [Step(verb, region, draw.randrange(3), name) for verb in verbs]


def _version(key: Any) -> str:
    return key.name.rpartition("/")[2]


def create(world: World, node: Node, name: str) -> None:
    with world.ledger.change("create", node.pool.name, name) as change:
        key = node.call(calls.create_key(name, key_type="EC", curve="P-256"), CLIENT)
        change.version = _version(key)
        world.ledger.public_keys[change.version] = key.public_key_der


def _update(verb: str, world: World, node: Node, name: str) -> None:
    versions = world.ledger.versions(name)
    if not versions:
        raise Skipped
    attributes = calls.attributes(enabled=verb == "enable")
    with world.ledger.change(verb, node.pool.name, name, versions[-1]):
        node.call(calls.update_key(f"keys/{name}/versions/{versions[-1]}", key_attributes=attributes), CLIENT)


def _change_lifecycle(verb: str, world: World, node: Node, name: str) -> None:
    with world.ledger.change(verb, node.pool.name, name):
        node.call(_LIFECYCLE[verb](name), CLIENT)


def read(world: World, nodes: list[Node], name: str) -> Key | None:
    """Return a key, on which these partitions of one pool must agree. A deleted key is recovered for this."""
    deleted = {_is_deleted(node, name) for node in nodes}
    assert len(deleted) == 1, f"the partitions disagree on a deletion: {name}"
    if True in deleted:
        nodes[0].call(calls.recover_deleted_key(name), CLIENT)
    first, *others = (_usable_versions(world, node, name) for node in nodes)
    assert all(other == first for other in others), f"the partitions disagree on a key: {name}"
    return Key(deleted.pop(), first) if first else None


def _is_deleted(node: Node, name: str) -> bool:
    with suppress(DeletedKeyNotFound):
        node.call(calls.get_deleted_key(name), CLIENT)
        return True
    return False


def _usable_versions(world: World, node: Node, name: str) -> dict[str, bool]:
    try:
        listed = node.call(calls.list_key_versions(name), CLIENT).keys
    except KeyNotFound:
        return {}
    return {_version(key): _signs(world, node, key) for key in listed}


def _signs(world: World, node: Node, key: Any) -> bool:
    try:
        signature = node.call(calls.sign(key.name, "ES256", _DIGEST), CLIENT)
    except KeyNotUsable:
        return False
    public_key = load_der_public_key(world.ledger.public_keys.get(_version(key), key.public_key_der))
    encoded = utils.encode_dss_signature(int.from_bytes(signature[:32]), int.from_bytes(signature[32:]))
    public_key.verify(encoded, _DIGEST, ec.ECDSA(utils.Prehashed(hashes.SHA256())))
    return True


def check(world: World) -> None:
    for name in sorted(world.ledger.names):
        found = [read(world, pool.nodes, name) for pool in world.regions.values()]
        assert found[0] == found[-1], f"the regions disagree on a key: {name} is {found}"
        world.ledger.check(name, found[0])


STEPS = {
    "create": create,
    **{verb: partial(_update, verb) for verb in ("enable", "disable")},
    **{verb: partial(_change_lifecycle, verb) for verb in _LIFECYCLE},
}
