"""The health of an etcd member, as one partition observes it."""

from __future__ import annotations

from enum import StrEnum


class MemberHealth(StrEnum):
    """The values appear in responses and JSON. Better states come first."""

    HEALTHY = "HEALTHY"
    """It completes a linearizable read, so it is up to date and in contact with a quorum."""
    NO_QUORUM = "NO_QUORUM"
    """It responds, but cannot complete such a read."""
    UNREACHABLE = "UNREACHABLE"
    UNKNOWN = "UNKNOWN"
    """No partition has reported on it."""
