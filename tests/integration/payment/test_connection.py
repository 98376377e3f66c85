"""A host cannot make a partition buffer without limit, or keep a stalled connection open."""

from __future__ import annotations

import math
from types import SimpleNamespace
from unittest.mock import Mock

from hsm_pool.partition.api.payment.connection import Connection
from hsm_pool.partition.api.payment.dispatcher import Response
from hsm_pool.partition.payment import limits

FRAME = b"\x00\x060000NC"


def connect(server=None, principal="host"):
    server = server or SimpleNamespace(connections=set(), schedule=lambda _: None)
    transport = Mock(**{"get_extra_info.return_value": None, "is_closing.return_value": False})
    connection = Connection(server, lambda _: SimpleNamespace(uri=principal), 4)
    connection.connection_made(transport)
    return connection, transport


def test_a_request_can_arrive_byte_by_byte_but_not_arbitrarily_slowly():
    connection, _ = connect()
    deadlines = set()
    for byte in FRAME:
        assert connection.next_request() is None
        connection.data_received(bytes([byte]))
        connection.respond([])
        deadlines.add(connection.until)
    assert len(deadlines - {math.inf}) == 1
    assert connection.next_request() == FRAME[2:]
    connection.respond([Response(b"response")])
    assert connection.until == math.inf  # an idle host stays connected


def test_a_host_that_does_not_read_is_not_read_from():
    connection, transport = connect()
    connection.pause_writing()
    connection.data_received(FRAME * 10_000)
    connection.respond([])
    assert (connection.next_request(), transport.pause_reading.call_count) == (None, 1)
    assert connection.until < math.inf
    connection.resume_writing()
    assert len(list(iter(connection.next_request, None))) == 10_000
    connection.respond([Response(b"response")])
    transport.resume_reading.assert_called_once()


def test_a_partition_that_cannot_serve_responds_and_then_closes():
    connection, transport = connect()
    connection.data_received(FRAME * 2)
    connection.next_request()
    connection.respond([Response(b"error 41", closes=True)])
    assert [call[0] for call in transport.method_calls[-3:] if call[0] in ("write", "close")] == [
        "write",
        "close",
    ]
    assert connection.next_request() is None


def test_a_host_that_holds_all_connections_gets_no_more_and_yields_half_to_another():
    server = SimpleNamespace(connections=set(), schedule=lambda _: None)
    leaked = [connect(server, "leaking") for _ in range(limits.CONNECTIONS_MAX)]
    assert connect(server, "leaking")[1].abort.called
    leaked[0][0].busy = True
    leaked[1][0].respond([Response(b"in use", closes=False)])
    rejected = [connect(server, "other")[1].abort.called for _ in range(limits.CONNECTIONS_MAX)]
    assert rejected.index(True) == limits.CONNECTIONS_MAX // 2
    assert [transport.abort.called for _, transport in leaked[:3]] == [False, False, True]
    assert len(server.connections) == limits.CONNECTIONS_MAX
