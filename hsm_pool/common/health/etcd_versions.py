"""Which etcd versions have data-loss bugs, and which are still supported upstream.

Taken from etcd's changelogs (CHANGELOG/README.md and those for 3.4 to 3.7) and the changes they link to.
"""

from __future__ import annotations

import re
from dataclasses import dataclass

Version = tuple[int, int, int]

OLDEST: Version = (3, 4, 0)
"""The oldest version that accepts the flags that members are started with."""
_SUPPORTED_FROM = {5: (3, 5, 28), 6: (3, 6, 9)}
"""The first supported release of each minor version; earlier ones have known bugs. 3.4 is end-of-life."""


@dataclass(frozen=True, slots=True)
class Fault:
    """An etcd bug that can lose acknowledged writes, and the range of versions that it affects."""

    first: Version
    last: Version
    what: str
    fixed_in: str


FAULTS = (
    # Documentation/postmortems/v3.5-data-inconsistency.md
    Fault((3, 5, 0), (3, 5, 2), "loses data when it is killed", "3.5.6"),
    # etcd pull request 14733, in 3.5.6
    Fault((3, 5, 3), (3, 5, 5), "may lose data when it is killed while it defragments", "3.5.6"),
    # etcd pull requests 11613, in 3.4.4, and 11888, in 3.4.8; 3.4.22 is the minimum recommended version
    Fault((3, 4, 0), (3, 4, 7), "may corrupt its data when it is killed or defragments", "3.4.22"),
)


def parse(text: str) -> Version | None:
    """Parse the version number at the start of a string such as "3.5.30" or "3.6.0-rc.1".

    Return None if the string does not start with a version number.
    """
    match = re.match(r"(\d{1,5})\.(\d{1,5})\.(\d{1,5})(?!\d)", text)
    return (int(match[1]), int(match[2]), int(match[3])) if match else None


def fault(version: Version | None) -> Fault | None:
    """Return the data-loss bug that affects a version, if any."""
    return next((row for row in FAULTS if version and row.first <= version <= row.last), None)


def describe(text: str) -> str:
    """Return the line that commands print for a running version, which may be an external cluster's."""
    if known := data_loss(parse(text)):
        return f"store: etcd {text} ({known})"
    return f"store: etcd {text}"


def data_loss(version: Version | None) -> str:
    """Return why a version that may lose data is rejected, or else ""."""
    known = fault(version)
    if not version or not known:
        return ""
    return f"etcd {'.'.join(map(str, version))} {known.what}: use {known.fixed_in} or newer"


def warning(version: Version) -> str:
    """Return the warning of ``mhsm setup`` that upstream support has ended, or else ""."""
    if version[:2] > (3, 6) or version >= _SUPPORTED_FROM.get(version[1], (3, 99, 0)):
        return ""
    return f"etcd {'.'.join(map(str, version))} is no longer supported upstream; it is fine for a simulation"
