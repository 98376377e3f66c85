"""Helpers for tests that set up a pool's records without a store."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

from hsm_pool.partition.store.replica import Replica


def publish(replica: Replica, **fields: Any) -> None:
    """Replace fields of a replica's snapshot, bypassing the hash chain."""
    replica._snapshot = replace(replica.snapshot, **fields)
