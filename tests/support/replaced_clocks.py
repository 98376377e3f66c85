"""The ways in which users' tests replace the clock. They need ``scripts/setup test-tools``."""

import itertools
from datetime import UTC, datetime

import pytest

_YEARS = {"past": 2020, "future": 2090}  # the pool's certificates are valid in neither
_CHOICES = (("freezegun", "time_machine"), _YEARS, ("frozen", "ticking"))
CLOCKS = ["-".join(choice) for choice in itertools.product(*_CHOICES)]


def replaced_clock(name, **options):
    """Return a context manager for one of CLOCKS."""
    tool, direction, motion = name.split("-")
    module = pytest.importorskip(tool, reason=f"{tool} is not installed (scripts/setup test-tools)")
    replace = module.freeze_time if tool == "freezegun" else module.travel
    return replace(datetime(_YEARS[direction], 1, 1, tzinfo=UTC), tick=motion == "ticking", **options)
