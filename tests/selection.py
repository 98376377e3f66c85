"""Pytest plugin that decides which tests run, in which order and in which process.

The selection depends only on markers, the named paths, the tier (such as ``--full``) and ``--shard``.
The seed chooses inputs within a test, and the cases of a ``sampled`` table (support/sampling.py), but never
test functions. ``--shuffle`` changes only the order.

PYTEST_DONT_REWRITE: conftest.py imports this module before pytest loads it.
"""

from __future__ import annotations

import argparse
import functools
import inspect
import json
import math
import os
import random
import re
import tempfile
import zlib
from collections import Counter
from collections.abc import Generator, Iterable
from pathlib import Path
from typing import Any

import pytest

DEFAULT_SEED = 2026
_TIERS = ("--basic", "--rest", "--quick", "--full", "--soak")
_NOT_QUICK = frozenset({"chaos", "mutant", "slow"})
_NOT_BASIC = _NOT_QUICK | {"pool", "needs", "full", "soak"}
_LONG = frozenset({"pool", "chaos", "mutant"})
_DEFAULT_TIMEOUT_SECONDS = 900
_NOT_INSTALLED = re.compile("scripts/setup|not installed|could not import")


def full_only(*values: Any, **options: Any) -> Any:
    """Return a case for ``parametrize`` that runs with ``--full`` only."""
    return pytest.param(*values, marks=pytest.mark.full, **options)


def default_cases(cases: Iterable[Any], *default: Any, others: Any = pytest.mark.full) -> list[Any]:
    """Return the cases of one parameter; those not listed in ``default`` get the marker ``others``."""
    cases = list(cases)
    assert all(case in cases for case in default), "a default case does not exist"
    return [case if case in default else pytest.param(case, marks=others) for case in cases]


def pytest_addoption(parser: pytest.Parser) -> None:
    group = parser.getgroup("mhsm")
    group.addoption("--basic", action="store_true", help="run the fast tests and one test of each guarantee")
    group.addoption("--rest", action="store_true", help="run the tests of the gate that --basic leaves out")
    group.addoption("--full", action="store_true", help="run every test of a feature, with the full counts")
    group.addoption("--soak", action="store_true", help="run whole tables, long chaos runs and mutants")
    group.addoption("--quick", action="store_true", help="leave out slow, chaos and mutant tests")
    group.addoption("--seed", type=int, default=DEFAULT_SEED, help="seed of all random inputs and samples")
    group.addoption("--shard", type=_shard, metavar="K/N", help="run part K of N of the selected tests")
    group.addoption("--shuffle", type=int, metavar="SEED", help="run the tests in a random order")
    group.addoption("--vectors", type=Path, metavar="DIRECTORY", help="also run these outside vector files")
    group.addoption(
        "--write-needs",
        type=Path,
        metavar="FILE",
        help="list the groups of scripts/setup that the tests need",
    )


def _shard(text: str) -> tuple[int, int]:
    match = re.fullmatch(r"(\d{1,4})/(\d{1,4})", text)
    if not match or not 1 <= int(match[1]) <= int(match[2]):
        raise argparse.ArgumentTypeError(f"must be K/N with 1 <= K <= N, got {text!r}")
    return int(match[1]), int(match[2])


def pytest_configure(config: pytest.Config) -> None:
    if sum(config.getoption(option) for option in _TIERS) > 1:
        raise pytest.UsageError(f"only one of {', '.join(_TIERS)} may be given")
    config.pluginmanager.register(_DeselectedCount())


def pytest_report_header(config: pytest.Config) -> list[str]:
    seed = config.getoption("--shuffle")
    return [] if seed is None else [f"shuffle: {seed}"]


def pytest_collection(session: pytest.Session) -> None:
    """Load pytest-random-order for ``--shuffle``.

    The plugin that is loaded last reorders first. Pytest can therefore still group the shuffled tests by
    their fixtures' parameters, so that no fixture is set up more often.
    """
    config = session.config
    if (seed := config.getoption("--shuffle")) is not None:
        config.option.random_order_seed = str(seed)
        if hasattr(config, "workerinput"):
            config.workerinput["random_order_seed"] = str(seed)
        config.pluginmanager.import_plugin("random_order.plugin")


def is_full(config: pytest.Config) -> bool:
    """Return whether tests use their full counts."""
    return bool(config.getoption("--full") or config.getoption("--soak"))


def is_soak(config: pytest.Config) -> bool:
    """Return whether soak tests run at their full length."""
    return bool(config.getoption("--soak"))


def _is_basic(markers: set[str]) -> bool:
    return "guarantee" in markers or not markers & _NOT_BASIC


@functools.cache
def _has_no_basic_tests(module: Path) -> bool:
    """Return whether the module's ``pytestmark`` keeps its tests out of --basic, without importing it."""
    source = module.read_text()
    assignment = re.search(r"^pytestmark = (\[[^]]*|.*)", source, re.MULTILINE)
    if assignment is None or "pytest.mark.guarantee(" in source:
        return False
    return not _is_basic(set(re.findall(r"pytest\.mark\.(\w+)", assignment[1])))


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Keep --basic from importing modules whose packages it does not install."""
    is_test_module = collection_path.match("test_*.py")
    if config.getoption("--basic") and is_test_module and _has_no_basic_tests(collection_path):
        return True
    return None


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report(collector: pytest.Collector) -> Generator[None, Any, Any]:
    return _fail_if_not_installed((yield), collector.config)


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, Any, Any]:
    return _fail_if_not_installed((yield), item.config)


def _fail_if_not_installed(report: Any, config: pytest.Config) -> Any:
    """Fail a test of --basic that skips because a program is missing: --rest would not run it either."""
    if config.getoption("--basic") and report.skipped and _NOT_INSTALLED.search(str(report.longrepr)):
        report.outcome = "failed"
        report.longrepr = (
            f'{report.longrepr[2]}. Mark the test needs("GROUP"), so that CI installs that group.'
        )
    return report


def _is_later_case(item: pytest.Item) -> bool:
    return hasattr(item, "callspec") and any(item.callspec.indices.values())


def in_tier(item: pytest.Item) -> bool:
    """Return whether a test's markers put it in the tier of this run."""
    config = item.config
    markers = {marker.name for marker in item.iter_markers()}
    if "exhaustive" in markers and _is_later_case(item):
        markers.add("slow")
    is_basic = _is_basic(markers) and not _has_no_basic_tests(item.path)
    if "shared_vectors" in getattr(item, "fixturenames", ()) and not config.getoption("--vectors"):
        return False
    if config.getoption("--basic") and not is_basic:
        return False
    if config.getoption("--rest") and is_basic:
        return False
    if config.getoption("--quick") and markers & _NOT_QUICK:
        return False
    if is_soak(config):
        return bool(markers & {"soak", "longer_with_soak"})
    return "soak" not in markers and ("full" not in markers or is_full(config))


def _is_named(item: pytest.Item) -> bool:
    """Return whether a ``FILE::TEST`` argument names this test, its function or its class."""
    name = item.nodeid.partition("::")[2]
    return any(
        (name == given or name.startswith((f"{given}[", f"{given}::"))) and item.path.samefile(file)
        for file, _, given in (argument.partition("::") for argument in item.config.args)
    )


@pytest.hookimpl(trylast=True)  # after pytest has sorted the tests by their fixtures' parameters
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    number, count = config.getoption("--shard") or (1, 1)
    shards = _balance(_recorded_seconds(config), count) if count > 1 else {}
    selected, deselected = [], []
    for item in items:
        is_wanted = in_tier(item) or _is_named(item)
        runs = is_wanted and _shard_of(group_of(item), shards, count) == number
        (selected if runs else deselected).append(item)
    if deselected:
        config.hook.pytest_deselected(items=deselected)
    recorded = _recorded_seconds(config) if config.getoption("--full") else Counter()
    items[:] = _long_groups_first(selected, recorded, shuffled=config.getoption("--shuffle") is not None)
    if (output := getattr(config, "workeroutput", None)) is not None:
        output["deselected"] = len(deselected)


@pytest.hookimpl(tryfirst=True)  # before xdist reports the collection
def pytest_collection_finish(session: pytest.Session) -> None:
    if worker := getattr(session.config, "workerinput", None):
        pools = pools_by_group(session.items)
        entries = [(group, pools[group]) for group in map(group_of, session.items)]
        Path(worker["groups_file"]).write_text(json.dumps(entries))
    random.seed()  # a shuffle leaves the same state in every test process
    if (path := session.config.getoption("--write-needs")) is not None:
        groups = {
            group for item in session.items for mark in item.iter_markers("needs") for group in mark.args
        }
        path.write_text("".join(f"{group}\n" for group in sorted(groups)))


def group_of(item: pytest.Item) -> str:
    """Return the name of the tests that must run in one process: a shared pool's, a module's or one test.

    The tests that run two pools form a group of their own, so that the others need only one slot.
    """
    group = item.nodeid.partition("::")[0]
    if independent := item.get_closest_marker("independent"):
        if parameter := independent.kwargs.get("by"):
            return f"{group} with {item.callspec.params[parameter]}"
        return item.nodeid
    shared = item.get_closest_marker("shared_pool")
    if shared and item.config.getoption("--basic"):
        group = "shared pool"  # starting a pool takes longer than these few tests
    elif shared and (shared.kwargs.get("with_full", True) or not is_full(item.config)):
        group = f"shared pool {shared.args[0]}"
    if _pools_of(item) > 1:
        return f"{group} with two pools"
    return group


def is_last_of_group(item: pytest.Item, nextitem: pytest.Item | None) -> bool:
    """Return whether the next test of this process shares neither a module nor a pool with this one."""
    if nextitem is None:
        return True
    return item.path != nextitem.path and group_of(item) != group_of(nextitem)


def pools_by_group(items: Iterable[pytest.Item]) -> Counter[str]:
    """Return how many real pools each group runs at once, according to the markers of its tests."""
    pools: Counter[str] = Counter()
    for item in items:
        group = group_of(item)
        pools[group] = max(pools[group], _pools_of(item))
    return pools


def _pools_of(item: pytest.Item) -> int:
    return max((mark.kwargs.get("count", 1) for mark in item.iter_markers() if mark.name in _LONG), default=0)


def _recorded_seconds(config: pytest.Config) -> Counter[str]:
    """Return the durations of this tier's groups, from lines that ``--slowest`` printed."""
    tier = next(filter(config.getoption, _TIERS), "--rest").removeprefix("--")
    path = config.rootpath / "tests/support/durations" / f"{tier}.txt"
    seconds: Counter[str] = Counter()
    if path.exists():
        for line in path.read_text().splitlines():
            duration, _, group = line.partition(" s  ")
            seconds[group] += int(duration)
    return seconds


def _balance(seconds: Counter[str], count: int) -> dict[str, int]:
    """Give each recorded group, longest first, to the shard that has the least work so far.

    The result must not depend on the collected tests: machines with different packages must agree on it.
    """
    loads = dict.fromkeys(range(1, count + 1), 0)
    shards = {}
    for group, duration in seconds.most_common():
        shards[group] = min(loads, key=loads.__getitem__)
        loads[shards[group]] += duration
    return shards


def _shard_of(group: str, recorded: dict[str, int], count: int) -> int:
    """Return a group's shard, from 1 to ``count``. Adding a test moves no other test."""
    return recorded.get(group, zlib.crc32(group.encode()) % count + 1)


def _has_own_pool(item: pytest.Item) -> bool:
    """Return whether a test creates a pool, and uses none that outlives it."""
    options = {name: value for mark in item.iter_markers("pool") for name, value in mark.kwargs.items()}
    creates_pool = (
        "make_pool" in item.fixturenames and "make_pool" in inspect.signature(item.function).parameters
    )
    return options.get("own", creates_pool and "count" not in options)


def _long_groups_first(
    items: list[pytest.Item], recorded: Counter[str], *, shuffled: bool
) -> list[pytest.Item]:
    """Sort the short groups last, so that the test processes finish at about the same time.

    Groups with two pools come first: they block a second process, so the tests without pools should run
    beside them. Groups without a ``recorded`` duration precede the others, because new tests fail most often.
    Such a group counts as long if it raises the timeout, or else if it has many tests. Tests with their own
    pool run before the pool of their group starts, so that they need no second slot.
    """
    pools = pools_by_group(items)
    groups: dict[str, list[pytest.Item]] = {}
    for item in items:
        groups.setdefault(group_of(item), []).append(item)

    def weight(group: str) -> tuple[float, ...]:
        if shuffled:
            return (pools[group],)
        timeouts = [mark.args[0] for item in groups[group] for mark in item.iter_markers("timeout")]
        seconds = recorded.get(group, math.inf)
        return pools[group], seconds, max([_DEFAULT_TIMEOUT_SECONDS, *timeouts]), len(groups[group])

    ordered = []
    for group in sorted(groups, key=weight, reverse=True):
        ordered += sorted(groups[group], key=_has_own_pool, reverse=True)
    return ordered


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_make_scheduler(config: pytest.Config) -> Any:
    from tests.support.scheduler import GroupScheduler

    return GroupScheduler(len(config.getoption("--tx")), _read_groups)


@pytest.hookimpl(optionalhook=True)
def pytest_configure_node(node: Any) -> None:
    """Name the file in which a worker lists each test's group, because xdist sends the scheduler only IDs."""
    descriptor, path = tempfile.mkstemp(prefix="test-groups-")
    os.close(descriptor)
    node.config.add_cleanup(Path(path).unlink)
    node.workerinput["groups_file"] = path


def _read_groups(node: Any) -> list[tuple[str, int]]:
    return json.loads(Path(node.workerinput["groups_file"]).read_text())


class _DeselectedCount:
    """Prints how many tests were left out, which pytest-xdist does not report."""

    def __init__(self) -> None:
        self._count = 0

    @pytest.hookimpl(optionalhook=True)
    def pytest_testnodedown(self, node: Any) -> None:
        self._count = max(self._count, getattr(node, "workeroutput", {}).get("deselected", 0))

    def pytest_terminal_summary(self, terminalreporter: Any) -> None:
        if self._count:
            terminalreporter.write_line(f"{self._count} deselected")
