"""pytest fixtures for programs that use Key Vault or a Managed HSM. pytest loads them automatically.

::

    def test_my_program(key_vault):
        secrets = SecretClient(key_vault.url, key_vault.credential)
        assert secrets.set_secret("db-password", "hunter2").value == "hunter2"

Every pytest run imports this module, so it is kept cheap: it imports the package's other modules only when a
pool is needed, and it does not affect a run that uses neither its options nor its fixtures.

In this package, the ``managed_hsm`` module starts the pool, ``session`` applies pytest's options to it, and
``process_setup`` configures the test process to use it. ``proxy`` does all that before collection, for
``mhsm_proxy``. ``vaults``, ``controls``, ``events`` and ``calls`` define what the other fixtures return.
``recorder`` tracks which test is running, and ``findings`` summarizes the requests that Azure would have
rejected. ``access`` reports the roles that the tests need. ``container`` defines a Testcontainers class,
which is used without a fixture.
"""

from __future__ import annotations

import os
import sys
import warnings
from argparse import Namespace
from collections.abc import Callable, Iterator
from contextlib import ExitStack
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
    from hsm_pool.testing.proxy import Proxy
    from hsm_pool.testing.vaults import KeyVault

_FINDINGS: pytest.StashKey[list[Finding]] = pytest.StashKey()
_WORKER_FINDINGS = "mhsm_findings"
_NOTES: pytest.StashKey[list[str]] = pytest.StashKey()
_WORKER_NOTES = "mhsm_notes"
_PROXY: pytest.StashKey[Proxy | None] = pytest.StashKey()
_WATCHED_EVENTS: pytest.StashKey[set[str]] = pytest.StashKey()
_LOOKUP_EVENTS = frozenset({"socket.getaddrinfo", "socket.gethostbyname"})
_INI_OPTIONS = (
    *("mhsm_strict", "mhsm_strict_except", "mhsm_seed_files", "mhsm_azure_policy"),
    *("mhsm_reuse", "mhsm_proxy", "mhsm_allow_hosts"),
)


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
    policy = (
        "assign Azure Policy guardrails: landing-zone, or landing-zone-audit to list what they would deny"
    )
    group.addoption("--mhsm-azure-policy", metavar="PRESET", help=policy)
    parser.addini("mhsm_azure_policy", policy)
    reuse = "leave the pool running, and reset it for the next run instead of starting a new one"
    group.addoption("--mhsm-reuse", action="store_true", help=reuse)
    parser.addini("mhsm_reuse", reuse, type="bool")
    proxy = "start the pool before collection, and send requests for Azure's production URLs to it"
    group.addoption("--mhsm-proxy", action="store_true", help=proxy)
    parser.addini("mhsm_proxy", proxy, type="bool")
    hosts = "other hosts that tests may reach through the proxy, such as *.example.com"
    group.addoption("--mhsm-allow-host", action="append", default=[], metavar="PATTERN", help=hosts)
    parser.addini("mhsm_allow_hosts", hosts, type="args")
    group.addoption("--mhsm-access-report", action="store_true", help="show the roles that the tests need")
    output = "save the access report in a new file: .json, .sh (az), .bicep, .yaml (a seed), or else text"
    group.addoption("--mhsm-access-output", metavar="FILE", help=output)
    check = "fail if the access report is incomplete, or needs more than this saved JSON report"
    group.addoption("--mhsm-access-check", metavar="FILE", help=check)


@pytest.hookimpl(tryfirst=True)
def pytest_load_initial_conftests(early_config: pytest.Config) -> None:
    """Run before conftest.py, which may import a module that reads a secret."""
    _set_up(early_config, early_config.known_args_namespace)


def pytest_configure(config: pytest.Config) -> None:
    if _PROXY not in config.stash:  # a conftest.py loaded this plugin
        _set_up(config, config.option)
    getattr(config, "workeroutput", {})[_WORKER_FINDINGS] = config.stash[_FINDINGS]
    getattr(config, "workeroutput", {})[_WORKER_NOTES] = config.stash[_NOTES]


def _set_up(config: pytest.Config, flags: Namespace) -> None:
    config.stash[_FINDINGS], config.stash[_NOTES], config.stash[_PROXY] = [], [], None
    if preset := flags.mhsm_azure_policy or config.getini("mhsm_azure_policy"):
        from hsm_pool.seed.model import POLICY_PRESETS

        if preset not in POLICY_PRESETS:
            raise pytest.UsageError(
                f"mhsm_azure_policy must be {' or '.join(POLICY_PRESETS)}, got {preset!r}"
            )
    if flags.mhsm_access_report or (flags.mhsm_access_output, flags.mhsm_access_check) != (None, None):
        from hsm_pool.testing.access import AccessReporter
        from hsm_pool.testing.session import ACCESS_REPORTER

        config.pluginmanager.register(AccessReporter(flags), ACCESS_REPORTER)
    if flags.mhsm_proxy or config.getini("mhsm_proxy"):
        from hsm_pool.testing.proxy import Proxy
        from hsm_pool.testing.session import Settings

        config.stash[_PROXY] = Proxy(
            config, Settings(config, flags), config.stash[_FINDINGS], config.stash[_NOTES]
        )
        config.pluginmanager.register(config.stash[_PROXY])
    if _is_configured(config, flags):
        _warn_about_azure_lookups(config)


def _is_configured(config: pytest.Config, flags: Namespace) -> bool:
    """Return whether the run sets an option of the plugin, filters its warning, or is under ``mhsm run``."""
    has_flag = any(value for name, value in vars(flags).items() if name.startswith("mhsm_"))
    has_ini_option = any(config.getini(name) for name in _INI_OPTIONS)
    filters = [*config.getini("filterwarnings"), *(flags.pythonwarnings or ())]
    has_filter = any("mhsm" in entry for entry in filters)
    pool = os.environ.get("MHSM_DATA_DIR", "")
    trusts_pool = bool(pool) and os.environ.get("SSL_CERT_FILE", "").startswith(pool)
    return has_flag or has_ini_option or has_filter or trusts_pool


def pytest_collection_finish(session: pytest.Session) -> None:
    """Also warn in the tests that run before the first one that uses the pool."""
    if any("_mhsm_lookup_warnings" in getattr(item, "fixturenames", ()) for item in session.items):
        _warn_about_azure_lookups(session.config)


def _warn_about_azure_lookups(config: pytest.Config) -> None:
    """Warn when this process resolves a vault or HSM host of Azure. A proxy's clients never do."""
    if _WATCHED_EVENTS in config.stash:
        return
    events = set(_LOOKUP_EVENTS)
    config.stash[_WATCHED_EVENTS] = events
    advice = "To use the simulator, set the ini option mhsm_proxy = true or pass --mhsm-proxy"
    if config.stash.get(_PROXY, None):
        advice = "The client ignores HTTPS_PROXY, so mhsm_proxy cannot redirect it"

    def audit(event: str, arguments: tuple[Any, ...]) -> None:
        if event in events:
            from hsm_pool.common import azure_hosts

            host = arguments[0].decode("latin-1") if isinstance(arguments[0], bytes) else str(arguments[0])
            if azure_hosts.data_plane_domain(host):
                message = f"Requests to {host} go to the real Azure. {advice} (mhsm help pytest)."
                warnings.warn(message, stacklevel=2)

    sys.addaudithook(audit)
    config.add_cleanup(events.clear)  # an audit hook cannot be removed


@pytest.hookimpl(optionalhook=True)
def pytest_testnodedown(node: Any) -> None:
    """Collect the compatibility findings of a pytest-xdist worker that has finished.

    The findings describe requests that Azure would have rejected. A worker that crashed sends none.
    """
    if collected := getattr(node, "workeroutput", {}).get(_WORKER_FINDINGS):
        node.config.stash.setdefault(_FINDINGS, []).extend(collected)
    if notes := getattr(node, "workeroutput", {}).get(_WORKER_NOTES):
        node.config.stash[_NOTES].extend(notes)


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter, config: pytest.Config) -> None:
    """Print whether pools were reused, and a summary of the requests that Azure would have rejected."""
    notes = config.stash[_NOTES]
    for note in dict.fromkeys(notes):
        terminalreporter.line(f"mhsm: {note}")
    if collected := config.stash.get(_FINDINGS, None):
        from hsm_pool.testing import findings

        if lines := findings.summary(collected):
            terminalreporter.section("Azure would behave differently", yellow=True)
        for line in (*lines, *findings.gaps(collected)):
            terminalreporter.line(line)


@pytest.fixture(scope="session")
def _mhsm_lookup_warnings(pytestconfig: pytest.Config) -> None:
    """Identifies the tests that use the pool. A suite may have a ``managed_hsm`` fixture of its own."""
    _warn_about_azure_lookups(pytestconfig)


# The function has another name because importing the module managed_hsm sets that attribute of this package.
@pytest.fixture(scope="session", name="managed_hsm")
def _managed_hsm(
    tmp_path_factory: pytest.TempPathFactory, pytestconfig: pytest.Config, _mhsm_lookup_warnings: None
) -> Iterator[ManagedHSM]:
    """An activated three-partition pool, shared by the session (one per pytest-xdist worker).

    Its environment variables are set for the rest of the session, so ``DefaultAzureCredential()`` and the
    ``mhsm`` command use it too.
    """
    from hsm_pool.testing import session
    from hsm_pool.testing.managed_hsm import ManagedHSM, PoolNotStarted
    from hsm_pool.tools.temporary_data import cleanup_process

    config = pytestconfig
    if proxy := config.stash.get(_PROXY, None):
        yield proxy.pool
        return
    settings = session.Settings(config, config.option)
    seeds, collected = [] if settings.reuse else settings.load_seeds(), config.stash[_FINDINGS]
    with ExitStack() as stack:
        try:
            if settings.reuse:
                pool = stack.enter_context(settings.lease(ManagedHSM, collected, config.stash[_NOTES]))
            else:
                data = tmp_path_factory.mktemp("managed-hsm") / "data"
                stack.enter_context(cleanup_process(data.parent, data))
                pool = stack.enter_context(settings.start(ManagedHSM, data))
        except (PoolNotStarted, PermissionError) as error:
            # pytest repeats this for every test, and a traceback would bury the remedy.
            raise pytest.fail.Exception(f"the pool did not start: {error}", pytrace=False) from None
        with pytest.MonkeyPatch.context() as patch, session.using(pool, seeds, config, patch, collected):
            yield pool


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
def managed_hsm_chaos(_mhsm_pool: ManagedHSM, request: pytest.FixtureRequest) -> Iterator[Chaos]:
    """Lets a test kill, pause or disconnect partitions of the ``managed_hsm`` pool.

    The pool is returned to a healthy state after the test.
    """
    notes = request.config.stash[_NOTES]  # pytest hides the output of a test that passes
    chaos = _mhsm_pool.chaos(lambda line: notes.append(f"{request.node.nodeid}: {line}"))
    yield chaos
    chaos.heal()
