"""Explains why an attempt accepts no more shares.

A partition remembers nothing about an attempt after a restart. The cause is therefore found by comparing the
evidence in the attempt file with the partition's current evidence. Neither is verified here, because they
only select the error message.
"""

from __future__ import annotations

import os
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import NoReturn

from hsm_pool.cli.common.exit_codes import fail
from hsm_pool.cli.common.options import CommonOptions
from hsm_pool.cli.security_domain.attempts import Attempt, describe_expiry, restart_hint
from hsm_pool.cli.security_domain.ceremony_progress import hints_after, next_command
from hsm_pool.client import calls
from hsm_pool.client.pool import Pool
from hsm_pool.errors import CeremonyState, MHSMError, PermissionDenied
from hsm_pool.partition.attestation.verifier import unverified_claims
from hsm_pool.partition.core.cluster.membership import INCARNATIONS_PER_ADMISSION
from hsm_pool.status.ceremonies import SUPERSEDED


def require_in_progress(attempt: Attempt, common: CommonOptions) -> None:
    """Exit if the attempt cannot complete, with the cause and the command that starts it again."""
    # A caller may have the right to submit shares, but not to read the ceremony.
    with common.connect() as pool, suppress(PermissionDenied):
        ceremony = pool.get_ceremony(attempt.partition)
        if ceremony is None or ceremony.attempt_id != attempt.attempt_id:
            if pool.call(calls.is_ceremony_complete(attempt.attempt_id), attempt.partition):
                _fail_as_complete(attempt)
            fail(
                f"this attempt has ended: {_cause(attempt, pool)}",
                f"mhsm security-domain status\n{restart_hint(attempt)}",
                reason=CeremonyState.reason,
            )
        if ceremony.superseded:
            fail(
                f"this attempt was {SUPERSEDED}",
                f"{next_command(ceremony)}\n{restart_hint(attempt)}",
                reason=CeremonyState.reason,
            )


@contextmanager
def explain_if_complete(attempt: Attempt) -> Iterator[None]:
    """Handle another officer completing the quorum after :func:`require_in_progress`."""
    try:
        yield
    except CeremonyState as error:
        if error.metadata.get("cause") == CeremonyState.COMPLETE:
            _fail_as_complete(attempt)
        raise


def _fail_as_complete(attempt: Attempt) -> NoReturn:
    fail(
        "this attempt has ended: it is complete, and needs no more shares",
        hints_after(attempt.purpose, new_pool=attempt.new_pool),
        reason=CeremonyState.COMPLETE,
    )


def _cause(attempt: Attempt, pool: Pool) -> str:
    before = unverified_claims(attempt.evidence)
    if before and 0 < before.expires_at <= time.time():
        return describe_expiry(before)
    current = None
    with suppress(MHSMError):
        current = unverified_claims(pool.evidence(attempt.partition, os.urandom(16)))
    partition = f"partition {attempt.partition}"
    if before is None or current is None:
        return f"it is not in progress at {partition}"
    if current.boot_count // INCARNATIONS_PER_ADMISSION > before.boot_count // INCARNATIONS_PER_ADMISSION:
        return f"{partition} was replaced after it began, by an automatic repair or an operator"
    if current.measurement != before.measurement:
        return f"{partition} was patched or upgraded after it began"
    if current.boot_count != before.boot_count:
        return f"{partition} restarted after it began"
    return f"it was cancelled or aborted, or {partition} has no record of its completion"
