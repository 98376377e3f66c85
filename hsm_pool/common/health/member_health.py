"""The health of an etcd member, as one partition observes it."""

from __future__ import annotations

from enum import StrEnum


class MemberHealth(StrEnum):
    """The values appear in responses and JSON. If partitions disagree, the first of their states counts."""

    FOREIGN = "FOREIGN"
    """It is not, or no longer, this node's member of the pool's cluster. The partitions do not use it."""
    HEALTHY = "HEALTHY"
    """It completes a linearizable read, so it is up to date and in contact with a quorum."""
    NO_QUORUM = "NO_QUORUM"
    """It responds, but cannot complete such a read."""
    UNREACHABLE = "UNREACHABLE"
    UNKNOWN = "UNKNOWN"
    """No partition has reported on it."""
