"""Defines which partition is a canary, and the remedy for each fault of firmware.

The partition, the controller and the CLI each apply these rules to their own observations, so the partition
never relies on the controller's (guarantee G5).

fabric_controller has a symbolic link to this file, which becomes a copy in the wheels. Do not import hsm_pool
here.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass
from typing import Final

_PEERS: Final = 2


@dataclass(frozen=True, slots=True)
class Remedy:
    """The same advice as part of a message, and as the lines of a command's next steps."""

    clause: str
    steps: tuple[str, ...]


RELEASE_STEPS: Final = ("a release to your own repository needs --keys DIRECTORY", "mhsm firmware release")
ROLLBACK: Final = Remedy(
    "run mhsm-fabric rollback",
    ("return the patched partition to the firmware of the others", "mhsm-fabric rollback"),
)
PATCH: Final = Remedy(
    "fix the code, and run mhsm firmware release and mhsm-fabric patch",
    ("fix the code, release it and patch to the new version", *RELEASE_STEPS),
)
RESTART: Final = Remedy(
    "restore or fix the installed code, and run mhsm down and mhsm up",
    ("restore or fix the installed code, and restart the pool", "mhsm down", "mhsm up"),
)
EXTEND_LIMITS: Final = Remedy(
    "on a slow machine, run mhsm down and mhsm up --start-timeout 600",
    ("on a slow machine, extend the time limits", "mhsm down", "mhsm up --start-timeout 600"),
)


def is_canary(version: int, peer_versions: Collection[int]) -> bool:
    """Return whether both peers run the same version, which is older than ``version``."""
    return len(set(peer_versions)) == 1 and min(peer_versions) < version


def find(versions: Mapping[int, int]) -> int | None:
    """Return the canary's index, or None if there is no canary or a partition's version is unknown."""
    for index, version in versions.items():
        peer_versions = [versions[peer] for peer in versions if peer != index]
        if len(peer_versions) == _PEERS and is_canary(version, peer_versions):
            return index
    return None


def can_roll_back(index: int, versions: Mapping[int, int], serving: Collection[int]) -> bool:
    """Both peers must serve, because the canary asks them for their versions and then restarts."""
    return find(versions) == index and len(set(serving) - {index}) == _PEERS


def remedy(failure: str | None, *, is_installed: bool = False, allows_rollback: bool) -> Remedy:
    """Return the remedy for a fault of running code. ``failure`` names an mhsm.enclave.v1.FirmwareFailure."""
    if failure == "TIMED_OUT":
        return EXTEND_LIMITS
    if is_installed and failure != "UNREADABLE":
        return RESTART
    # After a failed self-test, the node would have fallen back if that were possible.
    if allows_rollback and failure != "SELF_TEST":
        return ROLLBACK
    return PATCH
