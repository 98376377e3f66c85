"""Pytest plugin that hides from ``--basic`` the packages that ``scripts/setup basic`` does not install.

A test that needs another package then fails on a developer's machine too, and not only on a fresh one.
"""

from __future__ import annotations

import importlib.metadata
import re
import sys
from pathlib import Path

import pytest
from packaging.utils import canonicalize_name

_PART_OF_A_NEW_ENVIRONMENT = frozenset({"pip", "setuptools"})


def pytest_configure(config: pytest.Config) -> None:
    if config.getoption("--basic"):
        for name in hidden_packages(config.rootpath):
            sys.modules.setdefault(name, None)  # the import then raises ModuleNotFoundError


def hidden_packages(root: Path) -> set[str]:
    pins = "".join((root / f"requirements/{group}.txt").read_text() for group in ("run", "basic"))
    allowed = {*re.findall(r"(?m)^([\w-]+)==", pins), *_PART_OF_A_NEW_ENVIRONMENT}
    hidden = set()
    needed = set()
    for distribution in importlib.metadata.distributions():
        paths = re.findall(r"(?m)^([\w/]+)/__init__\.py,", distribution.read_text("RECORD") or "")
        outermost = {path.replace("/", ".") for path in paths if path.rpartition("/")[0] not in paths}
        if canonicalize_name(distribution.name) in allowed:
            needed |= outermost
        else:
            hidden |= outermost
    return hidden - needed
