"""Options and fixtures of all tests: sizes, the seed, officers and real pools."""

from __future__ import annotations

import contextlib
import functools
import gc
import itertools
import os
import random
import signal
from collections.abc import Callable, Generator, Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Any

import hypothesis
import pytest
import structlog

from hsm_pool import limits
from hsm_pool.client import calls
from hsm_pool.client.transport import channels, handshakes, hedging
from hsm_pool.common import logs
from hsm_pool.node.provisioning import pki
from tests.selection import is_full, is_last_of_group, is_soak
from tests.support.running_pool import (
    CHANNEL_OPTIONS,
    ROOT,
    SECONDS_MIN,
    WITHOUT_WAITS,
    RunningPool,
    TestOfficer,
    make_officers,
)

if TYPE_CHECKING:
    from tests.support.extended_pool import ExtendedPool
    from tests.support.in_process.pool import InProcessPool
    from tests.support.second_hsm import SecondHsm
    from tests.support.temporary_data import TemporaryData

_OWN_VARIABLES = ("MHSM_HISTORY", "MHSM_TEST_FAILURES")
"""Variables that the tests read themselves."""

pytest_plugins = (
    "tests.chaos.totals",
    "tests.selection",
    "tests.support.basic_packages",
    "tests.support.crashes",
    "tests.support.pool_slots",
    "tests.support.progress",
    "tests.support.resume",
    "tests.support.retries",
    "tests.support.sampling",
    "tests.support.temporary_data",
)

# No deadline: the benchmarks measure speed. No database: a run must not depend on earlier ones.
# If the variable CI is set, derandomize defaults to True, and Hypothesis would ignore --seed.
hypothesis.settings.register_profile("untimed", deadline=None, database=None, derandomize=False)
hypothesis.settings.load_profile("untimed")


def pytest_addoption(parser: pytest.Parser) -> None:
    group = parser.getgroup("mhsm")
    group.addoption(
        "--update-golden", action="store_true", help="rewrite the transcripts in tests/integration/cli/golden"
    )
    group.addoption(
        "--etcd", type=Path, default=None, help="the etcd that carries the pools, or its directory"
    )


def pytest_configure(config: pytest.Config) -> None:
    gc.set_threshold(50_000)  # fewer collections in tests that build many objects, such as source scans
    if signal.getsignal(signal.SIGINT) is signal.SIG_IGN:
        # Background jobs ignore SIGINT, and the commands that tests interrupt would inherit that.
        signal.signal(signal.SIGINT, signal.default_int_handler)
    if signal.getsignal(signal.SIGHUP) is signal.SIG_IGN:
        # Under nohup, the run must survive SIGHUP. Unlike SIG_IGN, a handler is not inherited.
        signal.signal(signal.SIGHUP, lambda *_: None)
    for name in [name for name in os.environ if name.startswith("MHSM_") and name not in _OWN_VARIABLES]:
        del os.environ[name]  # the developer's settings for "mhsm up" must not change the pools under test
    hypothesis.core.global_force_seed = config.getoption("--seed")
    # The package installs etcd for itself into the repository when none is on PATH.
    os.environ["PATH"] = f"{os.environ['PATH']}:{ROOT / '.etcd'}"
    if (etcd := config.getoption("--etcd")) is not None:
        program = etcd / "etcd" if etcd.is_dir() else etcd
        if program.name != "etcd" or not program.is_file():
            raise pytest.UsageError(f"--etcd must be a file named etcd or its directory, got {etcd}")
        os.environ["PATH"] = f"{program.absolute().parent}:{os.environ['PATH']}"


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


@pytest.fixture(scope="session", autouse=True)
def _one_release_key() -> Iterator[None]:
    """Share one RSA key among the pools that this process provisions. Real pools generate their own."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(pki, "_generate_release_key", functools.cache(pki._generate_release_key))
        yield


@pytest.fixture(scope="session")
def officers() -> list[TestOfficer]:
    """Three officers."""
    return make_officers(3)


@pytest.fixture(scope="session")
def other_officers() -> list[TestOfficer]:
    """Three more officers, with other keys."""
    return make_officers(3)


@pytest.fixture(scope="module")
def make_pool(
    tmp_path_factory: pytest.TempPathFactory, temporary_data: TemporaryData
) -> Iterator[Callable[..., RunningPool]]:
    """Create pools. A test's pool stops with the test, and a module fixture's pool with the module."""
    with contextlib.ExitStack() as stack:

        def make(**options: Any) -> RunningPool:
            directory = tmp_path_factory.mktemp("pool")
            pool = RunningPool(directory / "data", **options)
            if test := temporary_data.test:
                test.addfinalizer(pool.down)
                temporary_data.delete_after_test(directory)
            else:
                stack.callback(pool.down)
            return pool

        yield make


@pytest.fixture(scope="module")
def make_api_pool(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Callable[..., InProcessPool]]:
    """Create in-process pools, which stop with the module. Their log goes to a file in its directory."""
    from tests.support.in_process.pool import InProcessPool

    directory = tmp_path_factory.mktemp("api-pools")
    with contextlib.ExitStack() as stack:
        stack.callback(structlog.configure, **structlog.get_config())
        with contextlib.redirect_stderr(stack.enter_context((directory / "partitions.log").open("w"))):
            logs.configure()
        numbers = itertools.count()
        # A vault's deletions and certificates would take seconds. tests/integration/compat covers that.
        stack.enter_context(pytest.MonkeyPatch.context()).setattr(limits, "TRANSITION_SECONDS", 0.0)

        def make(**choices: Any) -> InProcessPool:
            pool = InProcessPool(directory / str(next(numbers)), **choices)
            stack.callback(pool.down)
            return pool

        yield make


@pytest.fixture(scope="module")
def api_pool(make_api_pool: Callable[..., InProcessPool], officers: list[TestOfficer]) -> InProcessPool:
    """An active in-process pool (quorum 2 of 3) for API tests; see ``tests.support.in_process``."""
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
        patch.setattr(handshakes, "_LAG_SECONDS_MAX", SECONDS_MIN)
        yield


_shared_pools: dict[str, RunningPool] = {}
"""The pools of the running module or its ``shared_pool`` group, by fixture name."""


def _stop_shared_pools() -> None:
    while _shared_pools:
        _shared_pools.popitem()[1].down()


@pytest.hookimpl(wrapper=True)
def pytest_runtest_teardown(item: pytest.Item, nextitem: pytest.Item | None) -> Generator[None]:
    try:
        return (yield)
    finally:
        if is_last_of_group(item, nextitem):
            _stop_shared_pools()


def pytest_unconfigure() -> None:
    _stop_shared_pools()  # after an interrupt


@contextlib.contextmanager
def _preparing_shared_pool() -> Iterator[None]:
    """Give the next module a new pool if this one is damaged."""
    try:
        yield
    except BaseException:
        _stop_shared_pools()
        raise


@pytest.fixture(scope="module")
def pool(tmp_path_factory: pytest.TempPathFactory, officers: list[TestOfficer]) -> RunningPool:
    """An active, attended pool (quorum 2 of 3) without keys, one per module or ``shared_pool`` group."""
    with _preparing_shared_pool():
        if pool := _shared_pools.get("pool"):
            pool.await_states(["SERVING"] * 3)
            pool.clear()
        else:
            pool = _shared_pools["pool"] = RunningPool(
                tmp_path_factory.mktemp("pool") / "data", options=WITHOUT_WAITS
            )
            pool.activate(officers, 2)
    return pool


@pytest.fixture(scope="module")
def shared_testing_pool(tmp_path_factory: pytest.TempPathFactory, officers: list[TestOfficer]) -> RunningPool:
    """An active, unattended testing pool named "first", one per module or ``shared_pool`` group."""
    if "testing_pool" not in _shared_pools:
        directory = tmp_path_factory.mktemp("pool") / "data"
        options = ("--testing", "--name=first", "--auto-heal")
        with _preparing_shared_pool():
            _shared_pools["testing_pool"] = RunningPool(directory, attended=False, options=options)
            _shared_pools["testing_pool"].activate(officers, 2)
    return _shared_pools["testing_pool"]


@pytest.fixture
def testing_pool(shared_testing_pool: RunningPool) -> RunningPool:
    """The shared testing pool, emptied for this test. Only its audit log shows the earlier tests."""
    from tests.support.testing_pool import reset

    shared_testing_pool.await_states(["SERVING"] * 3)
    reset(shared_testing_pool)
    return shared_testing_pool


@pytest.fixture
def extended_pool(make_pool: Callable[..., RunningPool], officers: list[TestOfficer]) -> ExtendedPool:
    """A new, active testing pool named "first" with an extension. Mark the test ``pool(count=2)``."""
    from tests.support.extended_pool import ExtendedPool

    pool = make_pool(attended=False, options=("--testing", "--name=first"))
    pool.activate(officers, 2)
    regions = ExtendedPool(pool)
    regions.add()
    return regions


@pytest.fixture
def second_hsm(testing_pool: RunningPool) -> Iterator[SecondHsm]:
    """A second Managed HSM of the testing pool, which the test creates with ``put``."""
    from tests.support.second_hsm import SecondHsm

    hsm = SecondHsm(testing_pool)
    yield hsm
    if hsm.directory.exists():
        hsm.delete_and_purge()


@pytest.fixture
def shared_vectors(request: pytest.FixtureRequest) -> Path:
    """The directory of --vectors. Without that option, a test that uses this fixture is not selected."""
    path = request.config.getoption("--vectors")
    assert path and path.is_dir(), "pass --vectors=DIRECTORY (docs/development/testing.md#vectors)"
    return path
