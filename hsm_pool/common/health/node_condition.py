"""What a node agent finds out about its own node, and reports to the other partitions."""

from __future__ import annotations

from enum import IntEnum, StrEnum
from typing import Final, NamedTuple

OBSTACLE_LENGTH_MAX: Final = 300
CONTROLLER_SILENT_SECONDS_MAX: Final = 20
"""A working fabric controller polls each partition and rewrites its status file at least every 13 s."""


class NodeCondition(IntEnum):
    """The values are those of mhsm.enclave.v1.NodeCondition, which describes them."""

    UNKNOWN = 0
    HEALTHY = 1
    DATA_LOST = 2
    MEMBER_HUNG = 3
    PARTITION_HUNG = 4
    MEMBER_DOWN = 5
    FAULT_HELD = 6
    NEEDS_OPERATOR = 7

    @classmethod
    def _missing_(cls, _value: object) -> NodeCondition:
        return cls.UNKNOWN  # from a later release


class LocalState(IntEnum):
    """The values are those of mhsm.node.v1.LocalState, which describes them."""

    UNVERIFIED = 0
    VERIFIED = 1
    LOST = 2
    SUSPECT = 3

    @classmethod
    def _missing_(cls, _value: object) -> LocalState:
        return cls.UNVERIFIED  # from later firmware


class ObstacleKind(StrEnum):
    NO_SPACE = "NO_SPACE"
    NOT_WRITABLE = "NOT_WRITABLE"
    FILE_MISSING = "FILE_MISSING"
    AGENT_OUTDATED = "AGENT_OUTDATED"
    CHECK_FAILED = "CHECK_FAILED"


class Obstacle(NamedTuple):
    """Why a node's agent could not finish a replacement. The controller learns only that it exists."""

    kind: str
    """An ObstacleKind, unless the agent is of another release."""
    message: str


class NodeReport(NamedTuple):
    condition: NodeCondition = NodeCondition.UNKNOWN
    obstacle: Obstacle | None = None
