"""A test suite's pool is cleaned up even if it failed to start."""

from __future__ import annotations

import sys
from pathlib import Path

import pytest

from hsm_pool.testing.managed_hsm import ManagedHSM, PoolNotStarted


@pytest.mark.parametrize("error", [PoolNotStarted("it goes on starting"), KeyboardInterrupt()])
def test_a_pool_that_did_not_start_in_time_is_stopped(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, error: BaseException
) -> None:
    """Nothing else tracks its processes."""
    commands: list[str] = []

    def run(command: str, *_: str) -> None:
        commands.append(command)
        if command == "up":
            raise error

    # The package has a fixture of the module's name.
    monkeypatch.setattr(sys.modules[ManagedHSM.__module__], "_mhsm", run)
    with pytest.raises(type(error)):
        ManagedHSM(tmp_path)
    assert commands == ["up", "down"]
