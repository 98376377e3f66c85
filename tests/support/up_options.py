"""Saves options of mhsm up without starting the pool."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from hsm_pool.cli.pool.up import start_plan
from hsm_pool.cli.pool.up.damaged_files import Losses


def save(directory: Path, **request: Any) -> None:
    for write in start_plan.plan(directory, start_plan.Request(**request), Losses()):
        write()
