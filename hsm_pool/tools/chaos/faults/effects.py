"""Observes whether a fault took effect. A fault without an observed effect does not count."""

from __future__ import annotations

import signal
from collections.abc import Sequence
from typing import Final

from hsm_pool.client import audit_calls, real_clock
from hsm_pool.client.waiting import attempts
from hsm_pool.errors import AuditUnavailable, MHSMError
from hsm_pool.node.process_control.processes import is_running, state_of
from hsm_pool.tools.chaos.under_test import PoolUnderTest
from hsm_pool.tools.harness.local_pool import status_of
from mhsm.audit.v1 import audit_pb2

STATUS_POLL_SECONDS: Final = 0.25
_SIGNAL_SECONDS: Final = 10.0
_POLL_SECONDS: Final = 0.005
_CALL_SECONDS: Final = 2.0
_ROUNDING_SECONDS: Final = 0.002


def signal_took_effect(process_id: int | None, number: signal.Signals) -> bool:
    """Wait until a process has exited after SIGKILL or stopped after SIGSTOP, and return whether it did.

    ``process_id`` is None if the signal was not sent.
    """
    if process_id is None:
        return False
    for _ in attempts(_SIGNAL_SECONDS, _POLL_SECONDS):
        if not is_running(process_id):
            return number == signal.SIGKILL
        if number == signal.SIGSTOP and is_paused(process_id):
            return True
    return False


def is_paused(process_id: int | None) -> bool:
    return state_of(process_id) in {"T", "t"}


def have_exited(process_ids: Sequence[int | None]) -> bool:
    """Wait for killed processes, and return whether there are any and all of them have exited."""
    return bool(process_ids) and all(signal_took_effect(each, signal.SIGKILL) for each in process_ids)


def cannot_write(pool: PoolUnderTest, index: int) -> bool:
    """Send an audited request to a partition, and return whether it reports that it cannot write its log."""
    with pool.client("administrator", partition=index, timeout_seconds=_CALL_SECONDS) as client:
        try:
            client.call(audit_calls.query_records(audit_pb2.QueryRecordsRequest(page_size=1)), index)
            return bool(client.call(audit_calls.get_checkpoint(), index).failure)
        except MHSMError as error:
            return isinstance(error, AuditUnavailable)


def clock_is_shifted(pool: PoolUnderTest, index: int, seconds: float) -> bool:
    """Return whether the time in a partition's status is off by ``seconds``."""
    with pool.client("administrator", partition=index, timeout_seconds=_CALL_SECONDS) as client:
        earliest = real_clock.time() + seconds - _ROUNDING_SECONDS
        status = status_of(client, index)
        return bool(status and earliest <= status.wall_time_ms / 1000 <= real_clock.time() + seconds)
