"""Pytest plugin that fails a test if a partition of a real pool logs "a thread failed".

The node restarts such a partition, so the test itself would usually pass. The marker
``failed_thread(PATTERN)`` allows the failures that match a regular expression, such as
``"thread follower failed with KeyError"``. Released code is not exempt, because it may crash on something
that the current code wrote.
"""

from __future__ import annotations

import json
import re
import subprocess
import sys
from collections.abc import Generator
from pathlib import Path

import pytest

from tests.selection import is_last_of_group
from tests.support import crash_watcher

_WATCHER = pytest.StashKey[subprocess.Popen[str]]()
_CHECKED_AT_ONCE = frozenset({"pool", "chaos", "slow", "failed_thread"})
"""Tests without these markers are checked at the end of their group, which saves time."""


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_setup(item: pytest.Item) -> None:
    if _WATCHER in item.config.stash:
        return
    crash_watcher.tag_descendants()
    item.config.stash[_WATCHER] = subprocess.Popen(
        [sys.executable, "-m", crash_watcher.__name__],
        cwd=Path(__file__).parents[2],
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
        start_new_session=True,  # Ctrl+C must interrupt only pytest
    )


@pytest.hookimpl(wrapper=True, tryfirst=True)  # the outermost wrapper, so that the pools have stopped
def pytest_runtest_teardown(item: pytest.Item, nextitem: pytest.Item | None) -> Generator[None]:
    try:
        return (yield)
    finally:
        markers = {marker.name for marker in item.iter_markers()}
        if _WATCHER in item.config.stash and (markers & _CHECKED_AT_ONCE or is_last_of_group(item, nextitem)):
            _check(item)


def pytest_unconfigure(config: pytest.Config) -> None:
    if watcher := config.stash.get(_WATCHER, None):
        watcher.kill()
        watcher.communicate()


def _check(item: pytest.Item) -> None:
    watcher = item.config.stash[_WATCHER]
    print(file=watcher.stdin, flush=True)
    failures = json.loads(watcher.stdout.readline())
    expected = [marker.args[0] for marker in item.iter_markers("failed_thread")]
    unexpected = [text for text in failures if not any(re.search(pattern, text) for pattern in expected)]
    if unexpected:
        pytest.fail("\n".join(["a partition crashed:", *unexpected]), pytrace=False)
