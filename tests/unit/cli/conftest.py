"""Commands are tested against the protocol servers of the client's tests."""

from tests.unit.client.conftest import no_hurry, running_servers, servers, whole_tries

__all__ = ["no_hurry", "running_servers", "servers", "whole_tries"]
