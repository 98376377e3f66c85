"""Simulates a system that has reached its limit on tasks."""

from __future__ import annotations

import threading
from unittest import mock


def no_new_threads(name):
    """Return a context manager in which threads with this name fail to start."""
    original = threading.Thread.start

    def start(thread):
        if thread.name == name:
            raise RuntimeError("can't start new thread")
        original(thread)

    return mock.patch.object(threading.Thread, "start", start)
