"""Commands are tested against the protocol servers of the client's tests."""

import pytest

from tests.unit.cli.officer_workspace import create_workspace
from tests.unit.client.conftest import long_timeouts, no_attempt_timeouts, running_servers, servers

__all__ = ["long_timeouts", "no_attempt_timeouts", "running_servers", "servers"]


@pytest.fixture
def workspace(tmp_path, monkeypatch, officers, other_officers):
    monkeypatch.chdir(tmp_path)
    return create_workspace(tmp_path, officers, other_officers)
