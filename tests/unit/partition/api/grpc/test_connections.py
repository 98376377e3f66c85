"""G8: the listeners leave descriptors free, and the principal with the most connections loses some first."""

from __future__ import annotations

import threading

import pytest

from hsm_pool.common.process import open_files
from hsm_pool.partition.api.connection_budget import connection_budget
from hsm_pool.partition.api.grpc.connections import ListenerConnections, Socket
from hsm_pool.partition.payment.limits import CONNECTIONS_MAX


@pytest.mark.parametrize("files", [1_024, 4_096, 65_536])
def test_full_listeners_leave_descriptors_free(monkeypatch, files):
    monkeypatch.setattr(open_files, "limit", lambda: files)
    budget = connection_budget(has_payment=True)
    used = 2 * budget.client + 3 * budget.internal + budget.rest + CONNECTIONS_MAX + 4 * budget.handshakes
    assert files - used >= 160


@pytest.mark.parametrize("has_called", [True, False])
def test_least_recently_used_connections_of_the_largest_group_are_closed(has_called):
    listener = ListenerConnections("test", 8, threading.Event())
    sockets = [Socket(number, number, listener.port, f"peer{number}", number) for number in range(6)]
    listener.observe_call("peer0", "other")
    if has_called:
        for found in sockets[1:]:
            listener.observe_call(found.peer, "leaking")
    listener.observe_call("peer1", "leaking")
    to_etcd = Socket(9, 9, listener.port + 1, "etcd", 0)
    assert listener.select_excess([*sockets[:4], to_etcd], 0) == []
    assert listener.select_excess([*sockets, to_etcd], 0) == sockets[2:4]
