"""Pytest plugin that decides which tests run, in which order and in which process.

The selection depends only on markers, the named paths, ``--quick``, ``--full``, ``--soak`` and ``--shard``.
The seed chooses inputs within a test, never tests. ``--shuffle`` changes only the order.

PYTEST_DONT_REWRITE: conftest.py imports this module before pytest loads it.
"""

from __future__ import annotations

import argparse
import functools
import inspect
import random
import re
import zlib
from collections import Counter
from collections.abc import Iterable
from pathlib import Path
from typing import Any

import pytest

_SHARED_BY_DEFAULT = (
    (
        "tests/integration/partition/test_hardening.py",
        "tests/integration/access/test_roles.py",
        "tests/integration/backup/test_backup.py",
        "tests/integration/grpc/test_grpc_failover.py",
        "tests/integration/fabric_controller/test_replace.py",
    ),
    (
        "tests/integration/vaults/test_certificates.py",
        "tests/console/test_real_pool.py",
        "tests/integration/ceremony/test_ceremonies.py",
    ),
)
SHARED_POOLS = (
    (
        "tests/integration/partition/test_audit.py",
        "tests/integration/access/test_authorization.py",
        "tests/integration/ceremony/test_ceremony_refusals.py",
        "tests/integration/keys/test_key_transfer.py",
        "tests/integration/keys/test_key_release.py",
        "tests/integration/access/test_tokens.py",
        "tests/integration/partition/test_attestation.py",
        "tests/cli/test_commands.py",
        "tests/integration/grpc/test_paused_partition.py",
        "tests/integration/fabric_controller/test_enclave.py",
    ),
    (
        "tests/integration/grpc/test_bad_input.py",
        "tests/integration/keys/test_keys_and_crypto.py",
        "tests/integration/rest/test_rest_keys.py",
        "tests/integration/keys/test_pkcs11.py",
        "tests/integration/cloud/test_run.py",
        "tests/integration/partition/test_guarantees.py",
    ),
    (
        "tests/interop/test_azure_sdk.py",
        "tests/interop/test_blob_encryption.py",
        "tests/interop/test_javascript.py",
        "tests/interop/test_examples.py",
        "tests/interop/test_pkcs11_programs.py",
        "tests/integration/fabric_controller/test_hostile_controller.py",
    ),
    (
        "tests/integration/fabric_controller/test_fabric_controller.py",
        "tests/integration/vaults/test_vaults.py",
        "tests/integration/backup/test_rest_backup.py",
        "tests/integration/cloud/test_shared_port.py",
        "tests/integration/partition/test_overload.py",
    ),
    *_SHARED_BY_DEFAULT,
    (  # these use the fixture testing_pool
        "tests/cli/test_testing_pool.py",
        "tests/console/test_cloud_pages.py",
        "tests/console/test_events_page.py",
        "tests/integration/cloud/test_blob_endpoints.py",
        "tests/integration/cloud/test_diagnostic_logs.py",
        "tests/integration/cloud/test_run_identity.py",
        "tests/integration/policy/test_policy_report.py",
        "tests/integration/resource_manager/test_deployments.py",
    ),
)
"""The modules of a group run on one pool, cleared of keys and ceremonies in between."""

OWN_POOL_WITH_FULL = frozenset(
    {
        "tests/cli/test_commands.py",
        "tests/integration/cloud/test_diagnostic_logs.py",
        "tests/integration/fabric_controller/test_hostile_controller.py",
        "tests/integration/policy/test_policy_report.py",
    }
).union(*_SHARED_BY_DEFAULT)
"""Modules that leave their group with --full: their other tests are long, damage the pool or need two."""

INDEPENDENT_TESTS = (
    "tests/mutants/test_mutants.py",
    "tests/cli/test_transcripts.py",
    "tests/chaos/test_runs.py",
)
"""Modules whose long tests share no fixture, so each test may go to any process or shard."""

_NOT_QUICK = frozenset({"chaos", "mutant", "slow"})
_LONG = frozenset({"pool", "chaos", "mutant"})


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
    group.addoption("--full", action="store_true", help="run every test of a feature, with the full counts")
    group.addoption("--soak", action="store_true", help="run the long chaos runs, mutants and schedules")
    group.addoption("--quick", action="store_true", help="leave out slow, chaos and mutant tests")
    group.addoption("--shard", type=_shard, metavar="K/N", help="run part K of N of the selected tests")
    group.addoption("--shuffle", type=int, metavar="SEED", help="run the tests in a random order")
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
    if sum(config.getoption(option) for option in ("--quick", "--full", "--soak")) > 1:
        raise pytest.UsageError("--quick, --full and --soak cannot be combined")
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
    """Return whether tests use their full counts and real pools."""
    return bool(config.getoption("--full") or config.getoption("--soak"))


def is_soak(config: pytest.Config) -> bool:
    """Return whether soak tests run at their full length: with --soak, or with --full and a named path."""
    named = config.args_source is pytest.Config.ArgsSource.ARGS
    return bool(config.getoption("--soak") or (config.getoption("--full") and named))


def _in_tier(config: pytest.Config, markers: set[str]) -> bool:
    if config.getoption("--quick") and markers & _NOT_QUICK:
        return False
    if config.getoption("--soak"):
        return bool(markers & {"soak", "longer_with_soak"})
    if "soak" in markers:
        return is_soak(config)
    return "full" not in markers or is_full(config)


def _is_named(item: pytest.Item) -> bool:
    """Return whether a ``FILE::TEST`` argument names this test, its function or its class."""
    name = item.nodeid.partition("::")[2]
    return any(
        (name == given or name.startswith((f"{given}[", f"{given}::"))) and item.path.samefile(file)
        for file, _, given in (argument.partition("::") for argument in item.config.args)
    )


def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    full = is_full(config)
    number, count = config.getoption("--shard") or (1, 1)
    selected, deselected = [], []
    for item in items:
        is_wanted = _in_tier(config, _markers(item)) or _is_named(item)
        runs = is_wanted and shard_of(item.nodeid, count, full=full) == number
        (selected if runs else deselected).append(item)
    if deselected:
        config.hook.pytest_deselected(items=deselected)
    items[:] = _long_modules_first(selected, full=full, shuffled=config.getoption("--shuffle") is not None)
    if (output := getattr(config, "workeroutput", None)) is not None:
        output["deselected"] = len(deselected)


def pytest_collection_finish(session: pytest.Session) -> None:
    random.seed()  # a shuffle leaves the same state in every test process
    if (path := session.config.getoption("--write-needs")) is not None:
        groups = {
            group for item in session.items for mark in item.iter_markers("needs") for group in mark.args
        }
        path.write_text("".join(f"{group}\n" for group in sorted(groups)))


def module_of(nodeid: str) -> str:
    """Return the file of a test."""
    return nodeid.partition("::")[0]


def shared_pool_of(module: str, *, full: bool) -> int | None:
    """Return the index of a module's group in SHARED_POOLS, or None."""
    if full and module in OWN_POOL_WITH_FULL:
        return None
    return next((number for number, group in enumerate(SHARED_POOLS) if module in group), None)


def scope_of(nodeid: str, *, full: bool) -> str:
    """Return the name of the tests that must run in one process."""
    module = module_of(nodeid)
    if (number := shared_pool_of(module, full=full)) is not None:
        return f"shared pool {number}"
    return nodeid if module in INDEPENDENT_TESTS else module


def is_last_of_group(item: pytest.Item, nextitem: pytest.Item | None) -> bool:
    """Return whether the next test of this process shares neither a module nor a pool with this one."""
    if nextitem is None:
        return True
    full = is_full(item.config)
    scopes = {scope_of(test.nodeid, full=full) for test in (item, nextitem)}
    return item.path != nextitem.path and len(scopes) == 2


def pools_of(item: pytest.Item, *, full: bool) -> int:
    """Return how many real pools a test runs at once, according to its markers."""
    if item.get_closest_marker("in_process") and not full:
        return 0
    return max((mark.kwargs.get("count", 1) for mark in item.iter_markers() if mark.name in _LONG), default=0)


def shard_of(nodeid: str, count: int, *, full: bool) -> int:
    """Return a test's shard, from 1 to ``count``. Adding a test moves no other test."""
    return zlib.crc32(scope_of(nodeid, full=full).encode()) % count + 1


def _markers(item: pytest.Item) -> set[str]:
    return {marker.name for marker in item.iter_markers()}


def _has_own_pool(item: pytest.Item) -> bool:
    """Return whether a test creates a pool, and uses none that outlives it."""
    options = {name: value for mark in item.iter_markers("pool") for name, value in mark.kwargs.items()}
    creates_pool = (
        "make_pool" in item.fixturenames and "make_pool" in inspect.signature(item.function).parameters
    )
    return options.get("own", creates_pool and "count" not in options)


def _long_modules_first(items: list[pytest.Item], *, full: bool, shuffled: bool) -> list[pytest.Item]:
    """Sort the short modules last, so that the test processes finish at about the same time.

    Modules with two pools follow those with one, so that no process has to wait for their slots. Tests with
    their own pool run before the pool of their module or group starts, so that they need no second slot.
    """
    pools: Counter[str] = Counter()
    for item in items:
        module = module_of(item.nodeid)
        pools[module] = max(pools[module], pools_of(item, full=full))
    ranks = {module: rank for rank, module in enumerate(pools)}

    def position(item: pytest.Item) -> tuple[int, ...]:
        module, is_later = module_of(item.nodeid), not _has_own_pool(item)
        if (number := shared_pool_of(module, full=full)) is not None:
            return number, is_later, 0 if shuffled else SHARED_POOLS[number].index(module)
        return len(SHARED_POOLS) + (not pools[module]), pools[module], ranks[module], is_later

    return sorted(items, key=position)


@pytest.hookimpl(optionalhook=True)
def pytest_xdist_make_scheduler(config: pytest.Config) -> Any:
    from tests.support.scheduler import GroupScheduler

    return GroupScheduler(len(config.getoption("--tx")), functools.partial(scope_of, full=is_full(config)))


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
