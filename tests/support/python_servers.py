"""Gives a child interpreter the packages of ``scripts/setup python-servers``."""

from __future__ import annotations

import os

from tests.support.running_pool import ROOT


def server_environment(**variables: str) -> dict[str, str]:
    packages = next(ROOT.glob(".programs/python-servers/lib/*/site-packages"), None)
    assert packages, "run scripts/setup python-servers"
    return {**os.environ, "PYTHONPATH": str(packages), **variables}
