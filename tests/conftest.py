"""Options and fixtures of all tests: sizes, the seed, officers and real pools."""

from __future__ import annotations

import contextlib
import gc
import itertools
import os
import random
import shutil
import signal
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any

import hypothesis
import pytest
import structlog

from hsm_pool.client import calls, channels, hedging
from hsm_pool.common import logs
from tests.selection import SHARED_POOLS, is_full, is_soak, module_of, shared_pool_of
from tests.support.running_pool import (
    CHANNEL_OPTIONS,
    ROOT,
    SECONDS_MIN,
    RunningPool,
    TestOfficer,
    make_officers,
)

if TYPE_CHECKING:
    from tests.in_process.pool import InProcessPool

SHARED = ROOT.parent / "shared"
"""Test data next to the project in its development environment; users never need it."""

DEFAULT_SEED = 2026
_OWN_VARIABLES = ("MHSM_HISTORY", "MHSM_TEST_FAILURES")
"""Variables that the tests read themselves."""

pytest_plugins = ("tests.selection", "tests.support.retries")

# No deadline: the benchmarks measure speed. No database: a run must not depend on earlier ones.
hypothesis.settings.register_profile("untimed", deadline=None, database=None)
hypothesis.settings.load_profile("untimed")


def pytest_addoption(parser: pytest.Parser) -> None:
    group = parser.getgroup("mhsm")
    group.addoption(
        "--update-golden", action="store_true", help="rewrite the transcripts in tests/cli/golden"
    )
    group.addoption("--seed", type=int, default=DEFAULT_SEED, help="seed of all random inputs")
    group.addoption(
        "--etcd", type=Path, default=None, help="the etcd that carries the pools, or its directory"
    )


def pytest_configure(config: pytest.Config) -> None:
    if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
        # Background jobs ignore SIGINT, and the commands that tests interrupt would inherit that.
        signal.signal(signal.SIGINT, signal.default_int_handler)
    for name in [name for name in os.environ if name.startswith("MHSM_") and name not in _OWN_VARIABLES]:
        del os.environ[name]  # the developer's settings for "mhsm up" must not change the pools under test
    hypothesis.core.global_force_seed = config.getoption("--seed")
    # The package installs etcd for itself into the repository when none is on PATH.
    os.environ["PATH"] = f"{os.environ['PATH']}:{ROOT / '.etcd'}"
    if (etcd := config.getoption("--etcd")) is not None:
        directory = etcd.absolute() if etcd.is_dir() else etcd.absolute().parent
        if not (directory / "etcd").is_file():
            raise pytest.UsageError(f"--etcd: there is no {directory / 'etcd'}")
        os.environ["PATH"] = f"{directory}:{os.environ['PATH']}"


def pytest_collection_finish() -> None:
    """Keep the garbage collector from scanning the modules and thousands of test items again and again."""
    gc.collect()
    gc.freeze()


def pytest_report_header(config: pytest.Config) -> str:
    return f"seed: {config.getoption('--seed')}"


@pytest.fixture(scope="session")
def full(request: pytest.FixtureRequest) -> bool:
    """Whether the run was started with --full or --soak."""
    return is_full(request.config)


@pytest.fixture(scope="session")
def soak(request: pytest.FixtureRequest) -> bool:
    """Whether a test that is marked ``soak`` or ``longer_with_soak`` runs at its full length."""
    return is_soak(request.config)


@pytest.fixture
def seed(request: pytest.FixtureRequest) -> int:
    """This test's seed, derived from the run's seed and the test's ID."""
    return random.Random(f"{request.config.getoption('--seed')}/{request.node.nodeid}").randrange(2**32)


@pytest.fixture(scope="session")
def officers() -> list[TestOfficer]:
    """Three officers."""
    return make_officers(3)


@pytest.fixture(scope="session")
def other_officers() -> list[TestOfficer]:
    """Three more officers, with other keys. Generating a key takes about a third of a second."""
    return make_officers(3)


@pytest.fixture(scope="module")
def make_pool(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Callable[..., RunningPool]]:
    """Create pools that stop with the module at the latest, because idle pools slow down other tests.

    Their etcd data, about 250 MB for each pool, is then deleted, unless a test has failed.
    """
    pools: list[RunningPool] = []

    def make(**options: object) -> RunningPool:
        pool = RunningPool(tmp_path_factory.mktemp("pool") / "data", **options)  # type: ignore[arg-type]
        pools.append(pool)
        return pool

    yield make
    for pool in pools:
        pool.down()
    if not request.session.testsfailed:
        for pool in pools:
            for member in pool.directory.glob("nodes/*/store/member"):
                shutil.rmtree(member, ignore_errors=True)


@pytest.fixture(scope="module")
def make_api_pool(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Callable[..., InProcessPool]]:
    """Create in-process pools, which stop with the module. Their log goes to a file in its directory."""
    from tests.in_process.pool import InProcessPool

    directory = tmp_path_factory.mktemp("api-pools")
    with contextlib.ExitStack() as stack:
        stack.callback(structlog.configure, **structlog.get_config())
        with contextlib.redirect_stderr(stack.enter_context((directory / "partitions.log").open("w"))):
            logs.configure()
        numbers = itertools.count()

        def make(**choices: Any) -> InProcessPool:
            pool = InProcessPool(directory / str(next(numbers)), **choices)
            stack.callback(pool.down)
            return pool

        yield make


@pytest.fixture(scope="module")
def api_pool(make_api_pool: Callable[..., InProcessPool], officers: list[TestOfficer]) -> InProcessPool:
    """An active in-process pool (quorum 2 of 3) for tests of API behavior; see ``tests.in_process``."""
    pool = make_api_pool()
    pool.activate(officers, 2)
    return pool


@pytest.fixture(scope="module")
def no_hedging() -> Iterator[None]:
    """Make the clients in this process wait for a slow partition instead of sending the call to another one.

    A hedged call runs on two partitions, so it is audited twice and matches an injected fault twice.
    """
    with pytest.MonkeyPatch.context() as patch:
        for name in ("INITIAL_DELAY_SECONDS", "DELAY_SECONDS_MIN"):
            patch.setattr(hedging, name, SECONDS_MIN)
        for kind in ("read", "crypto"):
            patch.setitem(calls.ATTEMPT_SECONDS, kind, SECONDS_MIN)
        patch.setattr(channels, "OPTIONS", CHANNEL_OPTIONS)
        yield


class _SharedPool:
    """The pool of a group in SHARED_POOLS. It stops after the group's last module, to free the CPU."""

    def __init__(self, modules: set[str]) -> None:
        self._modules = modules
        self.pool: RunningPool | None = None

    def leave(self, module: str) -> None:
        """Record that a module has finished."""
        self._modules.discard(module)
        if self.pool and self._modules:
            self.pool.await_states(["SERVING"] * 3)
            self.pool.clear()
        else:
            self.down()

    def down(self) -> None:
        """Stop the pool, if it runs."""
        if self.pool:
            self.pool.down()
            self.pool = None


@pytest.fixture(scope="session")
def shared_pools(request: pytest.FixtureRequest, full: bool) -> Iterator[list[_SharedPool]]:
    """Hold the pools that modules share."""
    modules = {module_of(item.nodeid) for item in request.session.items}
    held = [
        _SharedPool({module for module in modules if shared_pool_of(module, full=full) == number})
        for number in range(len(SHARED_POOLS))
    ]
    yield held
    for shared in held:
        shared.down()


@pytest.fixture(scope="module")
def pool(
    request: pytest.FixtureRequest,
    make_pool: Callable[..., RunningPool],
    shared_pools: list[_SharedPool],
    tmp_path_factory: pytest.TempPathFactory,
    officers: list[TestOfficer],
    full: bool,
) -> Iterator[RunningPool]:
    """An active, attended pool (quorum 2 of 3), one per module or group of SHARED_POOLS.

    A module marked ``in_process`` gets a real pool only with --full.
    """
    if request.node.get_closest_marker("in_process") and not full:
        yield request.getfixturevalue("api_pool")
        return
    module = request.node.nodeid
    if (number := shared_pool_of(module, full=full)) is None:
        pool = make_pool(attended=True)
        pool.activate(officers, 2)
        yield pool
        pool.down()
        return
    shared = shared_pools[number]
    if shared.pool is None:
        shared.pool = RunningPool(tmp_path_factory.mktemp("pool") / "data")
        shared.pool.activate(officers, 2)
    yield shared.pool
    shared.leave(module)


@pytest.fixture
def shared_vectors() -> Path:
    """Test vectors from outside the project; if they are absent, the test is reported as skipped."""
    path = SHARED / "vectors"
    if not path.is_dir():
        pytest.skip("the shared vectors are not on this machine")
    return path
