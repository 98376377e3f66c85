"""Commands are tested against the protocol servers of the client's tests."""

from tests.unit.client.conftest import long_timeouts, no_attempt_timeouts, running_servers, servers

__all__ = ["long_timeouts", "no_attempt_timeouts", "running_servers", "servers"]
