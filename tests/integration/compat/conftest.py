"""One in-process pool for the compatibility rules. Tests switch its mode, which saves starting a second."""

from __future__ import annotations

import socket
from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Any

import pytest

from hsm_pool import limits
from hsm_pool.partition.services.compat import compatibility
from tests.support.in_process.pool import InProcessPool
from tests.support.running_pool import SECONDS_MIN, TestOfficer

if TYPE_CHECKING:
    from tests.integration.compat.programs import Azure

_NEVER_SECONDS = 3600.0


@pytest.fixture(scope="module")
def connected(make_api_pool: Callable[..., InProcessPool], officers: list[TestOfficer]) -> Iterator[Azure]:
    from tests.integration.compat.programs import Azure  # needs Azure's SDK, which --quick does not install

    pool = make_api_pool(testing=True)
    pool.activate(officers, 2)
    resolve = socket.getaddrinfo

    def resolve_vaults(host: str, *arguments: Any, **options: Any) -> Any:
        return resolve("127.0.0.1" if host.endswith(".localhost") else host, *arguments, **options)

    with pytest.MonkeyPatch.context() as patch, pool.client("administrator") as administrator:
        patch.setattr(socket, "getaddrinfo", resolve_vaults)
        # By default, a partition skips a peer that takes a second to respond. These tests need every peer.
        patch.setattr(compatibility, "_REPORT_SECONDS", SECONDS_MIN)
        patch.setattr(compatibility, "_SHARE_SECONDS", SECONDS_MIN)
        azure = Azure(pool, administrator)
        with azure.session:
            yield azure


@pytest.fixture
def azure(connected: Azure, monkeypatch: pytest.MonkeyPatch) -> Azure:
    """A new premium vault that enforces no rule. Waits and windows do not end, even on a slow machine."""
    monkeypatch.setattr(limits, "TRANSITION_SECONDS", _NEVER_SECONDS)
    monkeypatch.setattr(limits, "THROTTLING_WINDOW_SECONDS", _NEVER_SECONDS)
    connected.enforce()
    connected.new_vault("premium")
    connected.administrator.clear_compat_findings()
    return connected
