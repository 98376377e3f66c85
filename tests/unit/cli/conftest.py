"""Commands are tested against the protocol servers of the client's tests."""

from tests.unit.client.conftest import no_attempt_timeouts, no_hurry, running_servers, servers

__all__ = ["no_attempt_timeouts", "no_hurry", "running_servers", "servers"]
