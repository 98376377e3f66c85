"""Tells which ``mhsm run`` sent a request, so that concurrent runs do not report each other's requests.

The Azure CLI, Terraform and the Python SDK append the variable ``AZURE_HTTP_USER_AGENT`` to their User-Agent
header. Other clients send no tag. A client chooses its tags, so they must never affect access.
"""

from __future__ import annotations

import os
import re
from collections.abc import Mapping
from typing import Final

_VARIABLE: Final = "AZURE_HTTP_USER_AGENT"
_TAG: Final = re.compile(r"mhsm-run/([0-9a-f]{12})")
_NESTED_RUNS_MAX: Final = 8


def new_id() -> str:
    return os.urandom(6).hex()


def tagged(variables: Mapping[str, str], run_id: str) -> dict[str, str]:
    """Return an environment with a run's tag added. The tags of enclosing runs remain."""
    return {**variables, _VARIABLE: f"{variables.get(_VARIABLE, '')} mhsm-run/{run_id}".strip()}


def find(user_agent: str) -> list[str]:
    """Return the tags in a User-Agent header."""
    return [match[0] for match in _TAG.finditer(user_agent)]


def parse(user_agent: str) -> str:
    """Return the ids of the runs that a User-Agent header names, separated by commas."""
    return ",".join(list(dict.fromkeys(_TAG.findall(user_agent)))[:_NESTED_RUNS_MAX])


def may_belong(run_ids: str, run_id: str) -> bool:
    """Return whether a request with the parsed tags ``run_ids`` may be from a run, or from any run if ""."""
    return not (run_ids and run_id) or run_id in run_ids.split(",")
