"""Converts an error to the title, message and advice that a page displays instead of its normal content."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Final

import click

from hsm_pool.cli.common.exit_codes import LOCKED, UNKNOWN, UNREACHABLE, Failure
from hsm_pool.cli.common.failures import failure_of
from hsm_pool.cli.common.suggestions import hint_lines
from hsm_pool.client.cloud_errors import CloudError
from hsm_pool.client.connection import NoClient, NoConnection, PoolStarting
from hsm_pool.console import permissions
from hsm_pool.errors import (
    InternalError,
    MHSMError,
    NotActivated,
    Overloaded,
    PermissionDenied,
    Unauthenticated,
    VaultReadOnly,
)
from security_domain.errors import SecurityDomainError

EXPECTED: Final = (MHSMError, SecurityDomainError, NoConnection, NoClient, OSError, click.ClickException)
"""The exception types that pages catch and display to the user. Any other exception is a bug."""


class PoolStopped(NoConnection):
    """The data directory has a pool, but no supervisor runs it."""


class NoPool(NoConnection):
    """No pool has been created in the data directory."""


@dataclass(frozen=True, slots=True)
class Problem:
    """Why a page or an action failed, and what to do about it."""

    kind: str
    """locked, stopped, unreachable, forbidden, missing, injected or failed."""
    status: int
    title: str
    message: str
    next_steps: list[str] = field(default_factory=list)
    grants: list[permissions.Grant] = field(default_factory=list)


def problem_of(error: Exception, principal: str = "", vault: str = "", scope: str = "") -> Problem:
    """Convert an error to a Problem for display. ``error`` must be of a type listed in ``EXPECTED``.

    For a permission error, the other arguments are passed to :func:`permissions.for_error`.
    """
    if isinstance(error, PoolStopped):
        return Problem("stopped", 503, "The pool is stopped", str(error), ["to start it:", "mhsm up"])
    if isinstance(error, NoPool):
        steps = ["start the console with another --data-dir, or create a pool here:", "mhsm up"]
        return Problem("stopped", 503, "There is no pool", str(error), steps)
    if isinstance(error, VaultReadOnly):
        return Problem("injected", 503, "A test has injected a fault", error.message, ["mhsm fault list"])
    if isinstance(error, PermissionDenied):
        grants = permissions.for_error(error.metadata, principal, vault, scope)
        return Problem("forbidden", 403, "Access denied", error.message, grants=grants)
    if isinstance(error, CloudError):
        return Problem("failed", 502, "The local cloud is not available", str(error), ["mhsm status"])
    failure = error if isinstance(error, Failure) else failure_of(error)
    message, steps = failure.message, hint_lines(failure.next_steps)
    if isinstance(error, Unauthenticated | NoClient):
        return Problem("forbidden", 403, "The console has no valid credential", message, steps)
    if failure.exit_code == LOCKED:
        title = "The pool is not activated" if isinstance(error, NotActivated) else "The pool is locked"
        return Problem("locked", 503, title, message)
    if isinstance(error, Overloaded):
        return Problem("failed", 503, "The pool is busy", f"{message}; retry in {error.retry_seconds:g} s")
    if isinstance(error, InternalError) and error.definite:
        return Problem("failed", 502, "The pool has an internal error", message, steps)
    if failure.exit_code == UNREACHABLE:
        title = "The pool is starting" if isinstance(error, PoolStarting) else "The pool is unreachable"
        return Problem("unreachable", 503, title, message, steps)
    if failure.exit_code == UNKNOWN:
        return Problem("failed", 502, "The outcome is unknown", f"{message}; check before you retry")
    if isinstance(error, MHSMError) and error.code == "NOT_FOUND":
        return Problem("missing", 404, "Not found", message)
    # The CLI's hints about objects depend on its command line, and pages have buttons for them.
    return Problem(
        "failed", 400, "The request failed", message, [] if isinstance(error, MHSMError) else steps
    )
