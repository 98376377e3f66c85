"""Exit codes and failure messages of commands.

Exit codes: 0 done · 1 failed · 2 usage · 3 not activated, or locked · 4 share refused, or quorum missing ·
5 unreachable · 6 a signature or evidence does not verify · 7 outcome unknown (retry with the same
request id) · 130 interrupted. Results go to standard output, everything else to standard error: with --json
an error as one object in the last line, ``{"error": {"message", "reason", "definite", "exit_code", "next",
"hints"}}``, plus ``"retry_seconds"`` if the pool sent a retry delay.
"""

from __future__ import annotations

from typing import Any, NoReturn

import click

from hsm_pool.cli.common.suggestions import print_next_steps, with_pool_options
from hsm_pool.cli.common.terminal import echo
from hsm_pool.client import command_failures

FAILED, USAGE, LOCKED, QUORUM, VERIFICATION, UNKNOWN, INTERRUPTED = 1, 2, 3, 4, 6, 7, 130
UNREACHABLE = command_failures.UNREACHABLE
NO_VERDICT = 8
"""Exit code when ``mhsm chaos`` itself fails. It cannot be 1, which is the verdict "invalid"."""


class Failure(click.ClickException):
    """A failed command: what happened and what to do next.

    Attributes:
        reason: The pool's error reason, as gRPC clients get it; "" for an error detected locally.
        definite: Whether it is certain that nothing was changed.
    """

    retry_seconds: float | None = None
    """The retry delay that the pool requested, if any."""

    def __init__(
        self,
        message: str,
        next_steps: str = "",
        exit_code: int = FAILED,
        *,
        reason: str = "",
        definite: bool = True,
    ) -> None:
        super().__init__(message)
        self.reason, self.definite = reason, definite
        self.next_steps = with_pool_options(next_steps)  # needs the command's click context
        # click reads it from the instance, although it declares it for the class
        self.exit_code = exit_code  # type: ignore[misc]

    def with_message(self, message: str) -> Failure:
        """Return the same failure with another message."""
        failure = Failure(message, "", self.exit_code, reason=self.reason, definite=self.definite)
        failure.next_steps, failure.retry_seconds = self.next_steps, self.retry_seconds
        return failure

    def show(self, file: Any = None) -> None:  # noqa: ARG002
        """Print the message and the next steps to standard error."""
        echo(f"mhsm: {self.message}", err=True)
        print_next_steps(self.next_steps)


def fail(message: str, next_steps: str = "", exit_code: int = FAILED, *, reason: str = "") -> NoReturn:
    """Fail the command with a message. ``--json`` prints ``reason``, so that scripts can branch on it."""
    raise Failure(message, next_steps, exit_code, reason=reason)
