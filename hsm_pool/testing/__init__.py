"""pytest fixtures for programs that use Key Vault or a Managed HSM. pytest loads them automatically.

::

    def test_my_program(key_vault):
        secrets = SecretClient(key_vault.url, key_vault.credential)
        assert secrets.set_secret("db-password", "hunter2").value == "hunter2"

Every pytest run imports this module, so it is kept cheap: it imports the package's other modules only when a
fixture is used, and it has no hook that runs for each test.

In this package, the ``managed_hsm`` module starts the pool, and ``process_setup`` configures the test process
to use that pool. ``vaults``, ``controls``, ``events`` and ``calls`` define what the other fixtures return.
``recorder`` tracks which test is running, and ``findings`` summarizes the requests that Azure would have
rejected. ``container`` defines a Testcontainers class, which is used without a fixture.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from functools import partial
from typing import TYPE_CHECKING, Any

import pytest

if TYPE_CHECKING:
    from hsm_pool.seed import Applied
    from hsm_pool.testing.calls import Calls
    from hsm_pool.testing.controls import Clock, Faults
    from hsm_pool.testing.events import Events
    from hsm_pool.testing.findings import Finding
    from hsm_pool.testing.managed_hsm import Chaos, ManagedHSM
    from hsm_pool.testing.vaults import KeyVault

_FINDINGS: pytest.StashKey[list[Finding]] = pytest.StashKey()
_WORKER_FINDINGS = "mhsm_findings"


def pytest_addoption(parser: pytest.Parser) -> None:
    """Register the plugin's command-line options and ini options."""
    group = parser.getgroup("managed-hsm", "Key Vault and Managed HSM simulator")
    strict = "reject the requests that Azure rejects, instead of listing them after the run"
    group.addoption("--mhsm-strict", action="store_true", help=strict)
    parser.addini("mhsm_strict", strict, type="bool")
    exempt = "a rule that strict mode does not enforce; implies strict mode"
    group.addoption("--mhsm-strict-except", action="append", default=[], metavar="RULE", help=exempt)
    parser.addini("mhsm_strict_except", exempt, type="args")
    parser.addini("mhsm_seed_files", "seed files that the pool starts with and resets to", type="paths")


@pytest.hookimpl(optionalhook=True)
def pytest_testnodedown(node: Any) -> None:
    """Collect the compatibility findings of a pytest-xdist worker that has finished.

    The findings describe requests that Azure would have rejected. A worker that crashed sends none.
    """
    if collected := getattr(node, "workeroutput", {}).get(_WORKER_FINDINGS):
        node.config.stash.setdefault(_FINDINGS, []).extend(collected)


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter, config: pytest.Config) -> None:
    """Print a summary of the tests' requests that Azure would have rejected, if there were any."""
    if collected := config.stash.get(_FINDINGS, None):
        from hsm_pool.testing import findings

        if lines := findings.summary(collected):
            terminalreporter.section("Azure would behave differently", yellow=True)
        for line in (*lines, *findings.gaps(collected)):
            terminalreporter.line(line)


# The function has another name because importing the module managed_hsm sets that attribute of this package.
@pytest.fixture(scope="session", name="managed_hsm")
def _managed_hsm(
    tmp_path_factory: pytest.TempPathFactory, pytestconfig: pytest.Config
) -> Iterator[ManagedHSM]:
    """An activated three-partition pool, shared by the session (one per pytest-xdist worker).

    Its environment variables are set for the rest of the session, so ``DefaultAzureCredential()`` and the
    ``mhsm`` command use it too.
    """
    from hsm_pool import seed
    from hsm_pool.testing import process_setup
    from hsm_pool.testing.managed_hsm import ManagedHSM, PoolNotStarted
    from hsm_pool.testing.recorder import Recorder

    config = pytestconfig
    seeds = [seed.load(path) for path in config.getini("mhsm_seed_files")]
    exempt = [*config.getini("mhsm_strict_except"), *config.getoption("mhsm_strict_except")]
    strict = bool(exempt or config.getoption("mhsm_strict") or config.getini("mhsm_strict"))
    collected = config.stash.setdefault(_FINDINGS, [])
    getattr(config, "workeroutput", {})[_WORKER_FINDINGS] = collected
    directory = tmp_path_factory.mktemp("managed-hsm") / "data"
    try:
        pool = ManagedHSM(directory, strict=strict, strict_except=exempt)
    except PoolNotStarted as error:
        # pytest repeats this for every test, and a traceback would bury the remedy.
        raise pytest.fail.Exception(f"the pool did not start: {error}", pytrace=False) from None
    with pool, pytest.MonkeyPatch.context() as patch:
        process_setup.use_pool(pool, patch)
        for content in seeds:
            seed.apply(pool, content)
        recorder = Recorder(pool, collected)
        config.pluginmanager.register(recorder, Recorder.NAME)
        yield pool
        config.pluginmanager.unregister(recorder)
        recorder.close()


@pytest.fixture
def _mhsm_pool(managed_hsm: ManagedHSM, request: pytest.FixtureRequest) -> Iterator[ManagedHSM]:
    """Provide the session's pool to one test, and reset the pool if the test needs that.

    ``clean_managed_hsm`` needs a reset before and after the test, and ``mhsm_clock`` needs one after it. The
    other per-test fixtures depend on this fixture, so resets happen before their setup and after their
    teardown.
    """
    from hsm_pool.testing.recorder import Recorder

    recorder = request.config.pluginmanager.get_plugin(Recorder.NAME)
    assert isinstance(recorder, Recorder)
    if "clean_managed_hsm" in request.fixturenames:
        recorder.reset_pool()
    yield managed_hsm
    # Only a reset moves the clock back.
    if not {"clean_managed_hsm", "mhsm_clock"}.isdisjoint(request.fixturenames):
        recorder.reset_pool()


@pytest.fixture
def clean_managed_hsm(_mhsm_pool: ManagedHSM) -> ManagedHSM:
    """Provides the ``managed_hsm`` pool, and resets it before and after the test.

    A reset returns the pool to its initial state, including any data that a seed file loaded.
    """
    return _mhsm_pool


@pytest.fixture
def key_vault(_mhsm_pool: ManagedHSM) -> Iterator[KeyVault]:
    """Provides a new, empty vault for one test.

    Use it as in ``SecretClient(key_vault.url, key_vault.credential)``.

    During the test, ``AZURE_KEYVAULT_URL`` is set to the vault's URL. The vault is purged after the test.
    """
    vault = _mhsm_pool.create_vault()
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv("AZURE_KEYVAULT_URL", vault.url)
        yield vault
    _mhsm_pool.remove_vault(vault)


@pytest.fixture
def key_vault_events(_mhsm_pool: ManagedHSM, key_vault: KeyVault) -> Events:
    """Lets a test wait for an event of ``key_vault``: ``key_vault_events.wait("SecretNearExpiry", "db")``."""
    from hsm_pool.testing.events import Events

    return Events(_mhsm_pool.connection, key_vault.name)  # deleting the vault ends the watching


@pytest.fixture
def mhsm_seed(clean_managed_hsm: ManagedHSM) -> Callable[[Any], Applied]:
    """Provides a function that loads test data into the pool from a seed file or a mapping.

    The pool is reset before and after the test, so the data exists only during this test.
    """
    from hsm_pool import seed

    return partial(seed.apply, clean_managed_hsm, baseline="keep")


@pytest.fixture
def mhsm_clock(_mhsm_pool: ManagedHSM) -> Clock:
    """Lets a test advance the clock that the pool uses for expiry: ``mhsm_clock.advance("31d")``.

    The clock applies to keys, secrets and certificates. The pool is reset after the test, which moves the
    clock back.
    """
    from hsm_pool.testing.controls import Clock

    return Clock(_mhsm_pool.administrator)


@pytest.fixture
def mhsm_faults(_mhsm_pool: ManagedHSM) -> Iterator[Faults]:
    """Lets a test make requests to the pool fail, as in ``mhsm_faults.add(status=429, count=2)``."""
    from hsm_pool.testing.controls import Faults

    faults = Faults(_mhsm_pool.administrator)
    yield faults
    faults.clear()


@pytest.fixture
def mhsm_calls(_mhsm_pool: ManagedHSM) -> Calls:
    """Lets a test inspect the requests that it has sent to the pool, as in ``mhsm_calls.operations()``.

    The requests are read from the pool's audit log.
    """
    from hsm_pool.testing.calls import Calls

    return Calls(_mhsm_pool.administrator)


@pytest.fixture
def managed_hsm_chaos(_mhsm_pool: ManagedHSM) -> Iterator[Chaos]:
    """Lets a test kill, pause or disconnect partitions of the ``managed_hsm`` pool.

    The pool is returned to a healthy state after the test.
    """
    chaos = _mhsm_pool.chaos()
    yield chaos
    chaos.heal()
