"""Constants and a parser for finding out why an ``mhsm`` subprocess failed."""

from __future__ import annotations

import json

UNREACHABLE = 5

STILL_STARTING, ETCD_UNUSABLE = "STILL_STARTING", "ETCD_UNUSABLE"
"""Values of the ``error.reason`` field that ``mhsm up --json`` prints when it fails."""


def reason_in(stderr: str) -> str:
    """Return ``error.reason`` from the stderr of a failed ``mhsm --json`` command, or "" if it has none."""
    try:
        return str(json.loads(stderr.splitlines()[-1])["error"]["reason"])
    except (ValueError, LookupError, TypeError):
        return ""


def error_lines(stderr: str) -> list[str]:
    """Return the message, next steps and hints of a failed ``mhsm --json`` command, or else its stderr."""
    try:
        error = json.loads(stderr.splitlines()[-1])["error"]
        return [error["message"], *error["next"], *error["hints"]]
    except (ValueError, LookupError, TypeError):
        return [stderr]
