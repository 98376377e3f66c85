"""Handles Ctrl-C in a command that starts a ceremony, which may leave the ceremony in progress."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from hsm_pool.cli.common.exit_codes import INTERRUPTED, Failure
from hsm_pool.tools.interruption import interruptible


@contextmanager
def report_interruption(partition: int, repeat: str = "") -> Iterator[None]:
    """On interruption, report that a ceremony may be in progress and how to cancel it.

    Args:
        partition: The partition that runs the ceremony.
        repeat: A hint on how to get the missed response, if that is possible.
    """
    with interruptible():
        try:
            yield
        except KeyboardInterrupt:
            cancel = f"mhsm security-domain cancel --partition {partition}"
            failure = Failure(
                f"interrupted: a ceremony may be in progress at partition {partition}",
                "\n".join(filter(None, ("mhsm security-domain status", cancel, repeat))),
                INTERRUPTED,
            )
            failure.definite = False
            raise failure from None
