"""Two regions as pure states. Records and messages pass through their real encodings."""

from __future__ import annotations

import itertools
import random
import uuid
from dataclasses import replace
from typing import Any

from hsm_pool.common.secret import SecretBytes
from hsm_pool.partition.core import dispatch
from hsm_pool.partition.core.access import role_management, roles
from hsm_pool.partition.core.commands import (
    CreateRoleAssignment,
    DeleteObject,
    PurgeDeletedObject,
    StartReplication,
)
from hsm_pool.partition.core.model import (
    POOL,
    REFILL,
    REGION,
    ObjectVersion,
    PoolRecord,
    RefillRecord,
    RegionRecord,
    RoleAssignment,
    object_name,
    version_name,
)
from hsm_pool.partition.core.regions import exchange, journal
from hsm_pool.partition.core.state import State
from hsm_pool.partition.regions import messages
from hsm_pool.partition.store import codec
from hsm_pool.partition.store.sealing import PoolKeys, open_version, seal_material
from tests.support.core_commands import create, oid, update_command

LINK_ID = b"l" * 32
USER = roles.CRYPTO_USER.role_definition_id
CUSTOM_ROLE = "00000000-0000-0000-0000-00000000c0de"
POLICY = '{{"version":"1.0.0","anyOf":[{{"authority":"https://a{}.example","allOf":[{{"claim":"c","equals":1}}]}}]}}'
_numbers = itertools.count(1)


class Region:
    def __init__(self, records: dict[Any, Any]) -> None:
        self.keys = PoolKeys.generate("pool", 1, SecretBytes(b"b" * 32))
        self.state = State(records.items())
        self.now_ms = 1_000

    def run(self, command: Any) -> Any:
        outcome = dispatch.apply(command, self.state, self.now_ms)
        stored = {name: new and codec.decode(*codec.encode(new)) for name, new in outcome.changes.items()}
        assert stored == outcome.changes
        self.state = self.state.apply(stored)
        return outcome.reply

    def send(self) -> bytes:
        now_ms = self.now_ms + self.state.pool().clock_offset_ms
        return messages.seal(self.keys, 1, self.record, exchange.outgoing(self.state, self.record, now_ms))

    def receive(self, sealed: bytes, changes_max: int = 1_000) -> bool:
        """Return whether the message changed anything."""
        message = exchange.shortened(messages.open_sealed(self.keys, 1, self.record, sealed), changes_max)
        progressed = bool(exchange.apply(message, self.state))
        self.run(message)
        return progressed

    @property
    def record(self) -> Any:
        return journal.region_of(self.state)

    def create(self, name: str, **changes: Any) -> str:
        command = create(name, next(_numbers), time_ms=self.now_ms, **changes)
        material = SecretBytes(command.version_id.encode())
        sealed = seal_material(self.keys, command.object_id, command.version_id, command.payload, material)
        self.run(replace(command, sealed_material=sealed))
        return command.version_id

    def update(self, name: str, version_id: str = "", **changes: Any) -> None:
        self.run(update_command(self.now_ms, oid(name), version_id, **changes))

    def delete(self, name: str) -> None:
        self.run(DeleteObject(self.now_ms, oid(name)))

    def purge(self, name: str) -> None:
        self.delete(name)
        self.run(PurgeDeletedObject(self.now_ms, oid(name)))

    def assign(self, principal: str, role: str = USER, name: str = "", **fields: Any) -> str:
        name = name or str(uuid.UUID(int=next(_numbers)))
        assignment = RoleAssignment(name, principal, role, "/keys", implicit=False)
        self.run(CreateRoleAssignment(replace(assignment, **fields), upsert=True))
        return name

    def key(self, name: str) -> Any:
        return self.state.get(object_name(oid(name)))

    def version(self, name: str, version_id: str = "") -> Any:
        return self.state.get(version_name(oid(name), version_id or self.key(name).version_ids[-1]))

    def assignments(self) -> list[RoleAssignment]:
        return sorted(role_management.assignments(self.state), key=repr)

    def contents(self) -> dict[Any, Any]:
        """Return what clients can observe, with the key material in plaintext."""
        found: dict[Any, Any] = {"assignments": self.assignments()}
        for name in self.state.names():
            record = self.state.get(name)
            if isinstance(record, ObjectVersion):
                found[name] = replace(record, sealed_material=open_version(self.keys, record).reveal())
            elif name[0] in {"key", "role-definition", "pool"}:
                found[name] = record
        return found


def new_primary() -> Region:
    return Region({POOL: PoolRecord(testing=True)})


def join(giver: Region, link_id: bytes = LINK_ID) -> Region:
    """Return an empty region after a handover. It is not filled yet."""
    is_primary = giver.record is None or giver.record.is_primary
    giver.run(StartReplication(is_primary, link_id, giver.record))
    record = exchange.as_receiver(RegionRecord(not is_primary, giver.record.link_id, giver.record.era))
    return Region({POOL: PoolRecord(testing=True), REGION: record, REFILL: RefillRecord("")})


def synchronize(first: Region, second: Region) -> None:
    for _ in range(5_000):
        progressed = [second.receive(first.send()), first.receive(second.send())]
        if not any(progressed):
            return
    raise AssertionError("the regions never stop exchanging changes")


def new_pair() -> tuple[Region, Region]:
    primary = new_primary()
    extension = join(primary)
    synchronize(primary, extension)
    return primary, extension


def chances(seed: int, request: Any, schedules: int) -> list[random.Random]:
    """Return the random generator of each schedule. The soak runs 20 times as many."""
    if request.config.getoption("--soak"):
        schedules *= 20
    return [random.Random(f"{seed} {number}") for number in range(schedules)]
