"""The simulator's side of a pytest run. The plugin calls it directly, or through ``mhsm pytest-server``."""

from __future__ import annotations

import os
import shutil
import tempfile
import warnings
from collections.abc import Callable, Iterable, Sequence
from contextlib import ExitStack, closing, suppress
from dataclasses import astuple, dataclass, field
from functools import partial
from pathlib import Path
from typing import Any, Final

from hsm_pool import seed
from hsm_pool.client import real_clock
from hsm_pool.client.azure.proxy_settings import ProxySettings, no_proxy_with_loopback
from hsm_pool.cloud.programs import network_variables
from hsm_pool.cloud.programs.environment import OTHER_SIGN_IN
from hsm_pool.cloud.routing.rejections import report_rejections
from hsm_pool.common.files.regular_files import open_own_file
from hsm_pool.common.guids import GUID
from hsm_pool.data_directory import development_client
from hsm_pool.errors import MHSMError
from hsm_pool.node.process_control.log_follower import log_files
from hsm_pool.seed.policies import follow_reset
from hsm_pool.testing import access, findings
from hsm_pool.testing.calls import Calls
from hsm_pool.testing.controls import Clock, Faults
from hsm_pool.testing.events import Events
from hsm_pool.testing.managed_hsm import (
    Chaos,
    ManagedHSM,
    PoolNotStarted,
    ProxiedManagedHSM,
    azure_credential,
)
from hsm_pool.testing.regions import FixtureRegions
from hsm_pool.tools.harness.temporary_data import temporary_data_directory

_DEVELOPER_SETTINGS: Final = ("AZURE_TOKEN_CREDENTIALS", "MHSM_VAULT")
"""Inherited variables that would select the developer's own sign-in or vault."""


@dataclass(frozen=True, slots=True)
class Settings:
    """The plugin's options."""

    seed_files: Sequence[Path] = ()
    policy: str = ""
    strict: bool | None = None
    strict_except: Sequence[str] = ()
    allowed_hosts: Sequence[str] = ()
    reuse: bool = False
    proxy: bool = False
    access_report: bool = False
    client_id: str = ""
    client_secret: str = field(default="", repr=False)
    shared: Path | None = None
    """The data directory of a seeded pool that another process owns."""

    def __post_init__(self) -> None:
        if self.client_id and not GUID.fullmatch(self.client_id):
            raise RuntimeError("mhsm_client_id must be a GUID")
        if self.client_secret and not development_client.SECRET.fullmatch(self.client_secret):
            raise RuntimeError(f"mhsm_client_secret must have {development_client.SECRET_RULE}")

    def load_seeds(self) -> list[seed.Seed]:
        seeds = [seed.load(path) for path in self.seed_files]
        if not self.policy:
            return seeds
        from hsm_pool.seed import schema  # slow to import

        return [schema.with_policy_preset(content, self.policy) for content in seeds or [seed.load({})]]


class Session:
    """Owns a pool, creates the fixtures' objects, and collects what pytest reports after the run."""

    def __init__(self, create_credential: Callable[..., Any] = azure_credential) -> None:
        self._create_credential = create_credential
        self._stack = ExitStack()
        self.findings: list[findings.Finding] = []
        self.notes: list[str] = []
        self.access_reports: list[Any] = []

    def start(self, **options: Any) -> ManagedHSM:
        """Start and seed the pool. ``options`` are the fields of :class:`Settings`.

        Raises:
            RuntimeError: The pool did not start, or a seed could not be applied.
        """
        settings = Settings(**options)
        with ExitStack() as stack:
            try:
                self._pool = self._open(settings, stack)
            except (PoolNotStarted, seed.InvalidSeed, MHSMError, OSError) as error:
                # The notes of a failed deployment have its causes.
                raise RuntimeError("\n".join([str(error), *getattr(error, "__notes__", ())])) from None
            self._connection = self._pool.connection
            self._began_ms = int(real_clock.time() * 1000)
            if settings.proxy and self._connection.gateway:
                stack.enter_context(report_rejections(self._connection.gateway.proxy_url, _print_rejection))
            self._owns_pool = not settings.shared
            self._reports_access = settings.access_report and self._owns_pool
            self._stack = stack.pop_all()
        return self._pool

    def _open(self, settings: Settings, stack: ExitStack) -> ManagedHSM:
        kind = ManagedHSM
        if settings.proxy:
            kind = ProxiedManagedHSM
        create = partial(
            kind,
            strict=settings.strict,
            strict_except=settings.strict_except,
            allowed_hosts=settings.allowed_hosts,
            client_id=settings.client_id,
            client_secret=settings.client_secret,
            create_credential=self._create_credential,
        )
        if settings.shared:
            return stack.enter_context(closing(create(settings.shared, start=False)))
        seeds = settings.load_seeds()

        def start(directory: Path) -> None:
            with closing(create(directory)) as pool:
                for content in seeds:
                    seed.apply(pool, content)

        if settings.reuse:
            from hsm_pool.tools.reuse import leases

            options = [f"strict={settings.strict}", f"except={settings.strict_except}"]
            options.append(f"hosts={settings.allowed_hosts}")
            proxies = ProxySettings.inherit(os.environ)
            if settings.allowed_hosts and proxies.https_url:  # a gateway retains the proxy of its start
                options += astuple(proxies)
            options.append(f"client={settings.client_id} {settings.client_secret}")  # only a hash is stored
            lease = stack.enter_context(leases.lease(options, seeds, start, allow_threads=True))
            self.notes.append(lease.message)
            self.findings += ({**finding, "test": "setup"} for finding in lease.seed_findings)
            return stack.enter_context(closing(create(lease.directory, start=False)))
        directory = stack.enter_context(temporary_data_directory("mhsm-pytest-"))
        try:
            start(directory)
        except PoolNotStarted as error:
            if note := _keep_logs(directory):
                error.add_note(note)
            raise
        return stack.enter_context(closing(create(directory, start=False)))

    def stop(self, test: str, *, keep_logs: bool = False) -> None:
        """Collect the access report and the remaining findings, and then stop or release the pool."""
        with self._stack:
            if keep_logs and self._owns_pool and (note := _keep_logs(self._pool.directory)):
                self.notes.append(note)
            if self._reports_access:
                self.access_reports.append(access.create(self._connection, self._began_ms))
            self.collect(test)
            self.findings += findings.of_other_hsms(self._connection, self._began_ms)

    def variables(self, inherited: Iterable[str], no_proxy: str) -> dict[str, str | None]:
        """Return the changes to the test process's variables. None removes one of the ``inherited`` names."""
        changes: dict[str, str | None] = {
            name: None for name in inherited if OTHER_SIGN_IN.fullmatch(name) or name in _DEVELOPER_SETTINGS
        }
        variables = {**self._pool.environment, "MHSM_DATA_DIR": str(self._pool.directory.absolute())}
        if gateway := self._connection.gateway:
            # Without these, ManagedIdentityCredential would ask the machine's real metadata service.
            variables["IDENTITY_ENDPOINT"] = gateway.identity_endpoint
            variables["IDENTITY_HEADER"] = variables["AZURE_CLIENT_SECRET"]
        if "HTTPS_PROXY" in variables:
            variables |= network_variables.outer_proxy(os.environ)
        else:  # an inherited HTTPS_PROXY must not receive the pool's requests
            variables |= no_proxy_with_loopback({"no_proxy": no_proxy})
        return changes | variables

    def collect(self, test: str) -> None:
        """Record the compatibility findings since the previous call under the name of a test."""
        try:
            self.findings += findings.take(self._pool.administrator, test)
        except MHSMError as error:  # the test may have broken the pool on purpose
            warnings.warn(f"the pool's compatibility findings could not be read: {error}", stacklevel=1)

    def reset(self, test: str) -> None:
        """Reset the pool. Collect its compatibility findings first, because a reset discards them."""
        self.collect(test)
        self._pool.administrator.reset()
        follow_reset(self._pool.connection)

    def apply_seed(self, source: Any, **options: Any) -> seed.Applied:
        options.setdefault("baseline", "keep")
        return seed.apply(self._pool, source, **options)

    def events(self, vault: str) -> Events:
        return Events(self._pool.connection, vault)

    def clock(self) -> Clock:
        return Clock(self._pool.administrator)

    def faults(self) -> Faults:
        return Faults(self._pool.administrator)

    def calls(self) -> Calls:
        return Calls(self._pool.administrator)

    def regions(self, test: str) -> FixtureRegions:
        return FixtureRegions(self._pool.directory, partial(self.collect, test))

    def chaos(self, test: str, *, fail_on_miss: bool | None = None) -> Chaos:
        # The notes go to the summary, because pytest hides the output of a test that passes.
        return Chaos(self._pool, lambda line: self.notes.append(f"{test}: {line}"), fail_on_miss=fail_on_miss)

    # These need no pool, so pytest-xdist's controller can use them for the results of its workers.
    summarize_findings = staticmethod(findings.summary)
    findings_gaps = staticmethod(findings.gaps)
    validate_access_report = staticmethod(access.validate)
    summarize_access = staticmethod(access.summarize)


def _keep_logs(directory: Path) -> str:
    """Copy a pool's logs to a new directory. Return a line that names it, or "" if there are none."""
    files = log_files(directory)
    if not files:
        return ""
    kept = Path(tempfile.mkdtemp(prefix="mhsm-logs-"))
    for file in files:
        copy = kept / file.relative_to(directory)
        with suppress(OSError):  # a log may be rotated meanwhile
            copy.parent.mkdir(parents=True, exist_ok=True)
            with os.fdopen(open_own_file(file, os.O_RDONLY), "rb") as source, copy.open("wb") as target:
                shutil.copyfileobj(source, target)
    return f"the pool's logs are in {kept}"


def _print_rejection(message: str) -> None:
    """Write to the running test's captured output, which pytest shows if the test fails."""
    with suppress(OSError):
        os.write(2, f"mhsm: {message.replace('--allow-host', '--mhsm-allow-host')}\n".encode())
