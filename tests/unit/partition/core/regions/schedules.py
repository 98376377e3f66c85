"""Random requests and an unreliable link for two regions."""

from __future__ import annotations

import contextlib
import random
from typing import Any

from hsm_pool.errors import MHSMError
from hsm_pool.partition.core.commands import (
    CreateRoleDefinition,
    DeleteRoleAssignment,
    DeleteRoleDefinition,
    PurgeDeletedObject,
    RecoverDeletedObject,
    RestoreObject,
    SetRegionLag,
    UpdateRotationPolicy,
)
from hsm_pool.partition.core.model import (
    REFILL,
    KeyOperation,
    KeyReleasePolicy,
    RoleDefinitionRecord,
    RotationPolicy,
)
from tests.support.core_commands import oid
from tests.unit.partition.core.regions.pair import (
    CUSTOM_ROLE,
    POLICY,
    USER,
    Region,
    join,
    new_primary,
    synchronize,
)


class Workload:
    """Makes random requests, most of which conflict, and remembers which versions must survive."""

    def __init__(self, chance: random.Random) -> None:
        self._chance = chance
        self._backups: dict[Region, list[RestoreObject]] = {}
        self.created: set[tuple[str, str]] = set()
        self.purged: set[tuple[str, str]] = set()

    def request(self, region: Region) -> None:
        region.now_ms += self._chance.randrange(3) * 400
        if region.state.get(REFILL):
            return
        with contextlib.suppress(MHSMError):
            if self._chance.random() < 0.7:
                self._key_request(region, self._chance.choice("ab"))
            else:
                self._role_request(region, self._chance.choice(["alice", "bob"]))

    def _key_request(self, region: Region, name: str) -> None:
        chance = self._chance
        key = region.key(name)
        action = chance.choice(["create", "update", "update", "delete", "purge", "policy", "backup"])
        if key is None and self._backups.get(region) and chance.random() < 0.5:
            region.run(chance.choice(self._backups[region]))
        elif key is None or action == "create":
            version_id = region.create(name, exportable=True, release_policy=self._release_policy())
            self.created.add((name, version_id))
        elif action == "update":
            region.update(name, chance.choice(key.version_ids), **chance.choice(self._updates()))
        elif action == "delete" and key.deleted:
            region.run(RecoverDeletedObject(region.now_ms, oid(name)))
        elif action == "delete":
            region.delete(name)
        elif action == "purge":
            if not key.deleted:
                region.delete(name)
            region.run(PurgeDeletedObject(region.now_ms, oid(name)))
            self.purged.update((name, version_id) for version_id in key.version_ids)
        elif action == "policy":
            policy = RotationPolicy(time_after_create=chance.choice(["", "P30D", "P60D"]))
            region.run(UpdateRotationPolicy(region.now_ms, oid(name), policy))
        else:
            versions = tuple(region.version(name, version_id) for version_id in key.version_ids)
            self._backups.setdefault(region, []).append(RestoreObject(key, versions))

    def _release_policy(self) -> KeyReleasePolicy:
        data = POLICY.format(self._chance.randrange(3)).encode()
        return KeyReleasePolicy(data, immutable=self._chance.random() < 0.2)

    def _updates(self) -> list[dict[str, Any]]:
        return [
            {"enabled": self._chance.random() < 0.5},
            {"tags": {"é": str(self._chance.randrange(3))}},
            {"expires_ms": self._chance.randrange(3) * 10**6},
            {"key_operations": (self._chance.choice([KeyOperation.SIGN, KeyOperation.VERIFY]),)},
            {"release_policy": self._release_policy()},
        ]

    def _role_request(self, region: Region, principal: str) -> None:
        chance = self._chance
        existing = region.assignments()
        action = chance.choice(["assign", "assign", "describe", "revoke", "define", "undefine"])
        if action == "assign":
            region.assign(principal, chance.choice([USER, CUSTOM_ROLE]))
        elif action == "define":
            definition = RoleDefinitionRecord(CUSTOM_ROLE, "Custom", str(chance.random()), (), ())
            region.run(CreateRoleDefinition(definition))
        elif action == "undefine":
            region.run(DeleteRoleDefinition(CUSTOM_ROLE))
        elif existing and action == "revoke":
            region.run(DeleteRoleAssignment("/keys", chance.choice(existing).name))
        elif existing:
            old = chance.choice(existing)
            region.assign(
                old.principal_id, old.role_definition_id, old.name, description=str(chance.random())
            )


class Link:
    """Delays, repeats, reorders and drops messages."""

    def __init__(self, chance: random.Random, *regions: Region) -> None:
        self._chance = chance
        self.in_flight: dict[Region, list[bytes]] = {region: [] for region in regions}

    def step(self) -> None:
        chance = self._chance
        region, other = chance.sample(list(self.in_flight), 2)
        if chance.random() < 0.5:
            self.in_flight[other].append(region.send())
        elif self.in_flight[region]:
            recent = self.in_flight[region][-chance.choice([1, 1, 3, 100]) :]
            region.receive(chance.choice(recent), changes_max=chance.choice([1, 2, 100]))


def run_schedule(chance: random.Random, wrap=lambda region: region) -> None:
    workload = Workload(chance)
    primary = new_primary()
    for _ in range(chance.randrange(10)):
        workload.request(primary)
    extension = wrap(join(primary))
    primary = wrap(primary)
    regions = [primary, extension]
    for region in regions:
        region.run(SetRegionLag(chance.choice([0, 0, 2_000])))
    link = Link(chance, *regions)
    request_share = chance.choice([0.2, 0.5, 0.8])
    for _ in range(120):
        if chance.random() < request_share:
            workload.request(chance.choice(regions))
        else:
            link.step()
    for region in regions:
        region.now_ms += 10_000
    synchronize(primary, extension)

    assert primary.contents() == extension.contents()
    for name, version_id in workload.created - workload.purged:
        assert primary.key(name)
        assert version_id in primary.key(name).version_ids
    for region in regions:
        assert region.record.era == 1, "no rollback must be suspected"
        assert not region.state.get(REFILL)
        assert region.state.journal() == [], "every write, including each tombstone, must be settled"
        assert not any(map(region.receive, link.in_flight[region])), "a replayed message must have no effect"
