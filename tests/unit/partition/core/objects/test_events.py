"""The ring of events: its bound, and its stored form."""

from __future__ import annotations

from hsm_pool import limits
from hsm_pool.partition.core import dispatch
from hsm_pool.partition.core.commands import CreateVault, SetWatcher, UpdateVault
from hsm_pool.partition.core.model import VaultRecord, estimated_bytes, name_of
from hsm_pool.partition.core.objects import events
from hsm_pool.partition.core.state import Overlay, State
from hsm_pool.partition.store import codec


def test_the_ring_keeps_the_latest_events_in_a_bounded_number_of_records(monkeypatch) -> None:
    monkeypatch.setattr(limits, "EVENTS_MAX", 3 * events.PAGE_EVENTS)
    view = Overlay(State())
    for command in (CreateVault(VaultRecord("shop", 1)), SetWatcher("shop", "w", watching=True)):
        view.put(dispatch.apply(command, view).changes)
    for last in range(1, 120):
        changes = dispatch.apply(UpdateVault("shop", role_based=last % 2 == 0), view, last).changes
        assert len(changes) <= 3
        view.put(changes)
        oldest = events.oldest(view)
        assert last - oldest >= min(last, limits.EVENTS_MAX)
        for after in (0, last // 2, last - 1, last, last + 1):
            found = [(sequence, event.time_ms) for sequence, event in events.following(view, after)]
            assert found == [(number, number) for number in range(max(after, oldest) + 1, last + 1)]
    assert sum(name[0] == "events" for name in view.changes) == 4
    for name, record in view.changes.items():
        assert record is not None
        kind, body = codec.encode(record)
        assert (codec.decode(kind, body), name_of(record)) == (record, name)
        assert len(body) <= estimated_bytes(record)
