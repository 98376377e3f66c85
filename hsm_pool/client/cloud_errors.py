"""Errors of the simulated cloud's client. Handling them does not require importing ``cloud``."""

from __future__ import annotations

from typing import Any


class CloudError(OSError):
    """A simulated Azure service did not respond, or rejected a request.

    Attributes:
        status: The HTTP status, or 0 if there was no response.
        error: Azure's error object, with ``code``, ``message`` and optional ``details``; or empty.
    """

    def __init__(self, message: str, status: int = 0, error: dict[str, Any] | None = None) -> None:
        super().__init__(message)
        self.status = status
        self.error = error or {}


class OutcomeUnknown(CloudError):
    """An operation was requested, and may still be running."""
