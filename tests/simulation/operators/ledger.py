"""What the users' responses allow each key to be in the end, by the conflict rules in the regions guide.

The ledger does not see the link's messages. A change has certainly arrived after a complete synchronization,
and has certainly not arrived if the link has not run since. In between, it allows both outcomes.
"""

from __future__ import annotations

import math
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from typing import NamedTuple

from hsm_pool.errors import MHSMError


class Key(NamedTuple):
    is_deleted: bool
    enabled: dict[str, bool]
    """By version."""


@dataclass(eq=False)
class Change:
    verb: str
    region: str
    name: str
    version: str
    began: float
    ended: float = math.inf
    """Infinite unless the change was acknowledged and must hold."""

    @property
    def is_certain(self) -> bool:
        return self.ended < math.inf


class Ledger:
    def __init__(self, tick: Callable[[], int]) -> None:
        self._tick = tick
        self._changes: list[Change] = []
        self._deliveries: list[Change] = []
        self._synchronizations: list[tuple[int, int]] = []
        self._restored_at = -1
        self.names: set[str] = set()
        self.public_keys: dict[str, bytes] = {}

    @contextmanager
    def change(self, verb: str, region: str, name: str, version: str = "") -> Iterator[Change]:
        change = Change(verb, region, name, version, self._tick())
        self._changes.append(change)
        self.names.add(name)
        try:
            yield change
        except MHSMError as error:
            if error.definite:
                self._changes.remove(change)
            raise
        # A full restore discards the extension's writes until the link reaches it.
        is_refilled = self._restored_at < 0 or self._synchronized_between(self._restored_at, change.began)
        if change.began > self._restored_at and (region == "primary" or is_refilled):
            change.ended = self._tick()

    @contextmanager
    def delivery(self) -> Iterator[None]:
        delivery = Change("deliver", "", "", "", self._tick())
        self._deliveries.append(delivery)
        yield
        delivery.ended = self._tick()

    def note_synchronized(self, began: int) -> None:
        self._synchronizations.append((began, self._tick()))

    def note_restore(self, keys: dict[str, Key], began: int, *, is_certain: bool) -> None:
        if is_certain:
            self._changes = [change for change in self._changes if change.ended > began]
        for change in self._changes:
            change.ended = math.inf
        for name, key in keys.items():
            restored = [("create", version) for version in key.enabled]
            restored += [("disable", version) for version, enabled in key.enabled.items() if not enabled]
            restored += [("delete", "")] * key.is_deleted
            overlapped = any(change.name == name and change.began > began for change in self._changes)
            for verb, version in restored:
                change = Change(verb, "primary", name, version, self._tick())
                if is_certain and not overlapped:
                    change.ended = self._tick()
                self._changes.append(change)
        self._restored_at = self._tick()

    def versions(self, name: str) -> list[str]:
        return [change.version for change in self._find(name, "create") if change.version]

    def check(self, name: str, key: Key | None) -> None:
        """Assert that the changes explain a key's final state. None is a key that does not exist."""
        enabled = key.enabled if key else {}
        creations = self._find(name, "create")
        purges = self._find(name, "purge")
        for created in creations:
            if created.is_certain and not any(self._may_see(purge, created) for purge in purges):
                assert created.version in enabled, f"a version was lost: {name}/{created.version}"
        for version, is_enabled in enabled.items():
            origins = [change for change in creations if change.version in {version, ""}]
            assert not all(map(self._is_purged, origins)), f"a removed version exists: {name}/{version}"
            disables = [change for change in self._find(name, "disable") if change.version == version]
            enables = [change for change in self._find(name, "enable") if change.version == version]
            # An update follows the version's creation, unless an uncertain restore created it again.
            if len(origins) > 1 or not any(change.is_certain for change in disables):
                enables += origins
            state = "enabled" if is_enabled else "disabled"
            assert is_enabled in self._outcomes(enables, disables), f"a key is wrongly {state}: {name}"
        if key:
            allowed = self._outcomes(
                self._find(name, "create", "recover"), self._find(name, "delete", "purge")
            )
            state = "deleted" if key.is_deleted else "not deleted"
            assert (not key.is_deleted) in allowed, f"a key is wrongly {state}: {name}"

    def _find(self, name: str, *verbs: str) -> list[Change]:
        return [change for change in self._changes if change.name == name and change.verb in verbs]

    def _outcomes(self, grants: list[Change], revocations: list[Change]) -> set[bool]:
        """Return True if a grant can be in force, and False if a revocation can, which wins a conflict."""
        for revocation in revocations:
            if revocation.is_certain and not any(self._may_see(grant, revocation) for grant in grants):
                return {False}
        changes = grants + revocations
        return {
            each in grants for each in changes if not any(self._has_seen(later, each) for later in changes)
        }

    def _is_purged(self, created: Change) -> bool:
        """A purge removes the versions that it has seen, unless the other region recovers them meanwhile."""
        recoveries = self._find(created.name, "recover")
        return any(
            self._has_seen(purge, created)
            and all(each.region == purge.region or self._has_seen(purge, each) for each in recoveries)
            for purge in self._find(created.name, "purge")
        )

    def _has_seen(self, later: Change, earlier: Change) -> bool:
        if not later.is_certain or earlier.ended > later.began:
            return False
        return later.region == earlier.region or self._synchronized_between(earlier.ended, later.began)

    def _may_see(self, later: Change, earlier: Change) -> bool:
        if later.ended < earlier.began:
            return False
        delivered = any(each.ended > earlier.began and each.began < later.ended for each in self._deliveries)
        return later.region == earlier.region or delivered

    def _synchronized_between(self, first: float, last: float) -> bool:
        return any(first < began and ended < last for began, ended in self._synchronizations)
