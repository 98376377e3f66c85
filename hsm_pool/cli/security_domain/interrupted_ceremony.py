"""Handles Ctrl-C in a command that starts a ceremony, which may leave the ceremony in progress."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from hsm_pool.cli.common.exit_codes import INTERRUPTED, Failure
from hsm_pool.tools.interruption import interruptible


@contextmanager
def report_interruption(partition: int, retry_hint: str = "") -> Iterator[None]:
    """If the ``with`` block is interrupted, report that a ceremony may have started and how to cancel it.

    Args:
        partition: The partition that runs the ceremony.
        retry_hint: Text that tells the user how to repeat the command to get the response that was lost.
            Empty if the command cannot be repeated.
    """
    with interruptible():
        try:
            yield
        except KeyboardInterrupt:
            cancel = f"mhsm security-domain cancel --partition {partition}"
            message = f"interrupted: a ceremony may be in progress at partition {partition}"
            next_steps = f"mhsm security-domain status\n{cancel}\n{retry_hint}"
            raise Failure(message, next_steps, INTERRUPTED, definite=False) from None
