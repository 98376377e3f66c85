"""G1: one damaged disk costs one member, apart from the cases in the threat model; and repairs succeed."""

from __future__ import annotations

import re

import pytest

from hsm_pool.node.etcd import disk_rule
from hsm_pool.node.etcd.disk_rule import Record, State
from tests.simulation.model.disks.cluster import Agents
from tests.simulation.model.disks.events import Bounds, Events, Undetectable
from tests.simulation.model.disks.search import Violation, explore
from tests.support.running_pool import ROOT

pytestmark = pytest.mark.slow

OLDER = {Undetectable.UNWITNESSED, Undetectable.RECENT, Undetectable.NO_RECORD}
OLDER_OR_EMPTY = {*OLDER, Undetectable.NEW_POOL}
ON_ONE_MACHINE = {Undetectable.ONE_MACHINE, Undetectable.RECENT}

# The pool's beginning, its number of machines, the bounds, and the damage that can lose a write.
GATE = [
    ("running", 3, Bounds(writes=1, damages=1, stops=1), OLDER),
    ("running", 3, Bounds(writes=1, damages=1, pauses=1), OLDER),
    ("running", 3, Bounds(replacements=1, damages=1), OLDER_OR_EMPTY),
    ("running", 3, Bounds(writes=1, images_of_all=1), set()),
    ("running", 3, Bounds(repairs=1, hangs=1, pauses=1, stops=1), set()),
    ("running", 3, Bounds(repairs=1, damages=1), set()),
    ("new", 3, Bounds(writes=1, damages=1), OLDER_OR_EMPTY),
    ("new", 1, Bounds(writes=1, damages=1), ON_ONE_MACHINE),
]
FULL = [
    ("running", 3, Bounds(writes=2, damages=1), OLDER),
    ("running", 3, Bounds(writes=1, damages=1, elections=1), OLDER),
    ("running", 3, Bounds(writes=1, damages=1, stops=2), OLDER),
    ("running", 3, Bounds(writes=1, damages=1, stops=1, pauses=1), OLDER),
    ("running", 3, Bounds(writes=1, damages=1, replacements=1), OLDER_OR_EMPTY),
    ("running", 3, Bounds(replacements=2, damages=1), OLDER_OR_EMPTY),
    ("running", 3, Bounds(replacements=1, damages=1, stops=1, pauses=1), OLDER_OR_EMPTY),
    ("running", 3, Bounds(replacements=1, hangs=1, writes=1, stops=1), set()),
    ("running", 3, Bounds(repairs=1, hangs=1, damages=1, writes=1), OLDER_OR_EMPTY),
    ("running", 3, Bounds(writes=1, images_of_all=1, stops=1), set()),
    ("new", 3, Bounds(writes=1, damages=1, stops=1), OLDER_OR_EMPTY),
    ("new", 1, Bounds(writes=2, damages=1, stops=1), ON_ONE_MACHINE),
]


def name_of(value):
    if isinstance(value, Bounds):
        return ",".join(f"{name}={count}" for name, count in value._asdict().items() if count)
    return len(value) if isinstance(value, set) else value


@pytest.mark.sampled("beginning", "machines", count=9)
@pytest.mark.parametrize(
    ("beginning", "machines", "bounds", "expected"),
    [*GATE, *(pytest.param(*case, marks=pytest.mark.full) for case in FULL)],
    ids=name_of,
)
def test_only_documented_damage_loses_a_write_and_repairs_succeed(beginning, machines, bounds, expected):
    events = Events(Agents(has_own_machine=machines == 3))
    first = events.new_pool(bounds) if beginning == "new" else events.running_pool(bounds)
    result = explore(events, first)
    print(f"{result.states} states")
    for kind, history in result.losses.items():
        print(f"{kind.value}: {'; '.join(history)}")
    assert set(result.losses) == expected


def test_the_threat_model_lists_exactly_what_the_search_finds():
    page = (ROOT / "docs/concepts/threat-model.md").read_text()
    section = page.partition("### An older image of a disk")[2].partition("\n#")[0]
    found = {kind.value for *_, kinds in GATE + FULL for kind in kinds}
    assert set(re.findall(r"^- \*\*(.+?)\.\*\*", section, re.MULTILINE)) == found


class EmptyDiskStarts(Agents):
    """Release 1.4 relied on a marker that was lost with the disk."""

    def open_disk(self, found):
        disk = super().open_disk(found)
        return disk._replace(state=State.CREATING) if disk.state is State.EMPTY else disk


class CounterFollowsPartition(Agents):
    """In release 1.5, the counter stood still while the partition was paused."""

    def follows_log(self, node):
        return not node.is_paused


class DirectoryCountsAsLog(Agents):
    """Release 1.5 did not look at the log's files."""

    def is_intact(self, _log, _mark):
        return True


@pytest.mark.parametrize(
    ("mutant", "cause"),
    [
        (EmptyDiskStarts, "node 0 is restored from its original directory"),
        (CounterFollowsPartition, "partition 0 is paused"),
        (DirectoryCountsAsLog, "the log of member 0 is deleted"),
    ],
)
def test_the_search_finds_the_bugs_of_earlier_releases(mutant, cause):
    events = Events(mutant())
    with pytest.raises(Violation, match="lacks an acknowledged write") as raised:
        explore(events, events.running_pool(Bounds(writes=1, damages=1, pauses=1)))
    print(raised.value)
    assert cause in raised.value.history
    assert len(raised.value.history) <= 6


def test_the_search_finds_images_that_reject_each_other_for_ever(monkeypatch):
    monkeypatch.setattr(disk_rule, "accept_loss", lambda admission, _: Record(admission, rejected=True))
    events = Events(Agents())
    with pytest.raises(Violation, match="cannot be repaired") as raised:
        explore(events, events.running_pool(Bounds(writes=1, images_of_all=1)))
    print(raised.value)


@pytest.mark.parametrize(
    "bounds", [Bounds(hangs=1, replacements=1), Bounds(hangs=1, pauses=1, repairs=1)], ids=name_of
)
def test_the_search_finds_a_replacement_that_ignores_a_hung_member(bounds):
    """Release 1.7 counted only the serving partitions."""
    events = Events(Agents(), checks_members=False)
    with pytest.raises(Violation, match="stops a serving pool") as raised:
        explore(events, events.running_pool(bounds))
    assert any(step.endswith("hangs") for step in raised.value.history)


def test_the_search_finds_a_controller_that_hides_a_rollback(monkeypatch):
    monkeypatch.setattr(disk_rule.Disk, "is_older_copy", False)
    events = Events(Agents())
    with pytest.raises(Violation, match="a disk that was rolled back"):
        explore(events, events.running_pool(Bounds(writes=1, damages=1, repairs=1)))
