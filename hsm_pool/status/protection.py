"""Describes what protects a pool: its officers, their quorum, and purge protection."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from typing import TypeVar

from hsm_pool.status.observations import Observations
from security_domain.officers import common_name, thumbprint_of

T = TypeVar("T")


@dataclass(frozen=True, slots=True)
class Officer:
    name: str
    thumbprint: str


@dataclass(frozen=True, slots=True)
class Protection:
    """The fields are those of the JSON of ``mhsm status``. None means unknown."""

    officers: list[Officer] | None
    quorum: int | None
    purge_protection: bool | None

    def lines(self) -> Iterator[str]:
        if self.officers:
            yield f"officers: {', '.join(each.name or each.thumbprint for each in self.officers)}"
        if self.quorum:
            yield f"quorum: {self.quorum}" + (f" of {len(self.officers)}" if self.officers else "")
        if self.purge_protection is not None:
            yield f"purge protection: {'on' if self.purge_protection else 'off'}"


def find(observed: Observations) -> Protection:
    """Return what the serving partitions agree on, or else the locked ones. Any other may be out of date."""
    rows = [row for row in observed.rows if (row.can_serve if observed.serving else row.state == "LOCKED")]
    certificates = _agreed(observed.officers.get(row.index) or None for row in rows)
    return Protection(
        [Officer(common_name(der), thumbprint_of(der)) for der in certificates] if certificates else None,
        _agreed(row.required or None for row in rows),
        _agreed(row.purge_protection for row in rows),
    )


def _agreed(values: Iterable[T | None]) -> T | None:
    known = {value for value in values if value is not None}
    return known.pop() if len(known) == 1 else None
