"""The exit code and error reasons of ``mhsm`` that calling programs check to tell failures apart."""

from __future__ import annotations

import json

UNREACHABLE = 5
"""The exit code when the pool cannot be reached."""

STILL_STARTING, ETCD_UNUSABLE = "STILL_STARTING", "ETCD_UNUSABLE"
"""Reasons of failures of ``mhsm up``."""


def reason_in(stderr: str) -> str:
    """Return the reason from the standard error of a command that failed with ``--json``, or ""."""
    try:
        return str(json.loads(stderr.splitlines()[-1])["error"]["reason"])
    except (ValueError, LookupError, TypeError):
        return ""
