"""A peer that does not read delays neither the sender of receipts nor the other peer."""

from __future__ import annotations

import threading
from queue import SimpleQueue

import pytest

from hsm_pool.errors import Overloaded
from hsm_pool.partition.runtime import receipt_streams
from hsm_pool.partition.runtime.receipt_streams import ReceiptFeed, Subscriber


class Peer:
    def __init__(self, feed, index):
        self.received = SimpleQueue()
        self.reads = threading.Event()
        self.is_cancelled = False
        self._subscriber = Subscriber(self._send, self._cancel)
        feed.subscribe(index, self._subscriber)

    def _send(self, receipt):
        self.received.put(receipt)
        self.reads.wait(30)

    def _cancel(self):
        self.is_cancelled = True
        self.reads.set()
        ReceiptFeed.end(self._subscriber)


@pytest.fixture
def feed():
    feed = ReceiptFeed()
    feed.publish(b"first")
    yield feed
    feed.close()


def test_a_slow_peer_skips_to_the_newest_receipt(feed):
    slow = Peer(feed, 1)
    fast = Peer(feed, 2)
    fast.reads.set()
    assert slow.received.get(timeout=30) == fast.received.get(timeout=30) == b"first"
    for receipt in (b"second", b"third"):
        feed.publish(receipt)
        assert fast.received.get(timeout=30) == receipt
    slow.reads.set()
    assert slow.received.get(timeout=30) == b"third"


def test_a_peer_has_one_stream(feed):
    peers = [Peer(feed, index) for index in (1, 2, 1)]
    assert [peer.is_cancelled for peer in peers] == [True, False, False]


def test_a_stream_without_a_thread_is_rejected(feed, monkeypatch):
    monkeypatch.setattr(receipt_streams, "try_start", lambda _: False)
    with pytest.raises(Overloaded):
        Peer(feed, 1)
