"""Asks the partitions whether the administrator's certificate may still get tokens.

Nothing is cached, so a deleted role takes effect at once, at the issuer of every machine.
"""

from __future__ import annotations

import json
import time
import urllib.error
from collections.abc import Iterable, Sequence
from contextlib import suppress
from http import HTTPStatus
from http.client import HTTPException
from pathlib import Path
from typing import Final

from hsm_pool.client import hsm_routes
from hsm_pool.common import issuer_server
from hsm_pool.common.administrator_role import PATH, RoleState

_WAIT_SECONDS: Final = 5.0
"""Long enough for an etcd election."""
_ATTEMPTS_MIN: Final = 2
"""The first attempt can use up the wait on silent partitions, and only wakes an idle one."""
_PROBE_SECONDS: Final = 1.5
_FIRST_RETRY_SECONDS: Final = 0.01
_RETRY_SECONDS_MAX: Final = 0.25
_BYTES_MAX: Final = 1024


def combine(states: Iterable[RoleState], partitions: int) -> RoleState:
    """Return the state from the first partition that has read the roles.

    Only a majority can declare the pool locked or inactive: an isolated partition may be mistaken.
    """
    not_enforced = 0
    for state in states:
        if state in {RoleState.GRANTED, RoleState.DENIED}:
            return state
        if state is RoleState.NOT_ENFORCED:
            not_enforced += 1
    if 2 * not_enforced > partitions:
        return RoleState.NOT_ENFORCED
    return RoleState.UNKNOWN


class AdministratorCheck:
    """Probes the partitions' REST ``endpoints`` in order. Thread-safe.

    If the Managed HSM ``hsm_name`` of ``first_pool`` has two regions, those that run are probed instead.
    """

    def __init__(
        self, endpoints: Sequence[str], ca_file: str, first_pool: Path | None = None, hsm_name: str = ""
    ) -> None:
        self._own_endpoints = endpoints
        self._opener = issuer_server.opener(ca_file)
        self._first_pool = first_pool
        self._hsm_name = hsm_name.lower()

    def __call__(self) -> RoleState:
        deadline = time.monotonic() + _WAIT_SECONDS
        delay = _FIRST_RETRY_SECONDS
        attempts = 0
        while attempts < _ATTEMPTS_MIN or time.monotonic() < deadline:
            attempts += 1
            endpoints = self._endpoints()
            state = combine(map(self._probe, endpoints), len(endpoints))
            if state is not RoleState.UNKNOWN:
                return state
            time.sleep(delay)
            delay = min(2 * delay, _RETRY_SECONDS_MAX)
        return RoleState.UNKNOWN

    def _endpoints(self) -> Sequence[str]:
        regions: Sequence[hsm_routes.RegionRoute] = ()
        if self._first_pool:
            with suppress(OSError, ValueError, KeyError):  # the supervisor has not written the route yet
                regions = hsm_routes.read(self._first_pool)[self._hsm_name].regions
        running = [ports for region in regions if region.accepts_requests for ports in region.partitions]
        return [f"127.0.0.1:{ports.rest}" for ports in running] or self._own_endpoints

    def _probe(self, endpoint: str) -> RoleState:
        try:
            with self._opener.open(f"https://{endpoint}{PATH}", timeout=_PROBE_SECONDS) as response:
                return RoleState(json.loads(response.read(_BYTES_MAX))["role"])
        except urllib.error.HTTPError as error:
            error.close()
            if error.code == HTTPStatus.UNAUTHORIZED:  # firmware of 1.4 or older has no such probe
                return RoleState.NOT_ENFORCED
        except (OSError, HTTPException, ValueError, KeyError, TypeError):
            pass
        return RoleState.UNKNOWN
