"""A stand-in for the helpers of Microsoft's SDK tests, which are not published: live, without recordings.

The suites come from the SDKs' source distributions (tests/interop/azure_suites.py); they run unchanged.
"""

from __future__ import annotations

import os
import uuid
from collections.abc import Callable
from typing import Any

import pytest
from azure.identity import ClientSecretCredential
from azure.identity.aio import ClientSecretCredential as AsyncCredential


def is_live() -> bool:
    """Report that tests run live, without recordings."""
    return True


@pytest.fixture(scope="session")
def test_proxy() -> None:
    """Record nothing."""


def recorded_by_proxy(function: Callable[..., Any]) -> Callable[..., Any]:
    """Return the test unchanged."""
    return function


def __getattr__(name: str) -> Callable[..., None]:
    if name.startswith(("add_", "remove_", "set_")):  # functions that edit recordings
        return lambda *_, **__: None
    raise AttributeError(name)


class AzureRecordedTestCase:
    """Base of the suites' tests."""

    is_live = True
    in_recording = False

    @staticmethod
    def await_prepared_test(function: Callable[..., Any]) -> Callable[..., Any]:
        return function

    def is_playback(self) -> bool:
        return False

    def get_credential(self, client_class: type, **options: Any) -> Any:
        asynchronous = options.get("is_async") or ".aio" in client_class.__module__
        return _credential(AsyncCredential if asynchronous else ClientSecretCredential, "PRIMARY")

    def create_client_from_credential(self, client_class: type, credential: Any, **options: Any) -> Any:
        if options.get("vault_url") == os.environ["SECONDARY_MANAGEDHSM_URL"]:
            # Another pool, and so another issuer.
            credential = _credential(type(credential), "SECONDARY")
        return client_class(credential=credential, **{"logging_enable": True, **options})

    def get_resource_name(self, name: str) -> str:
        return f"{name}{uuid.uuid4().hex[:12]}"


class AzureMgmtPreparer:
    """Imported by a module of the suites that no test uses."""


class PowerShellPreparer:
    """Passes environment variables to a test, as keyword arguments with lowercase names.

    The values given to the constructor are meant for recordings, and are ignored.
    """

    def __init__(self, _directory: str, **recorded: str) -> None:
        self._names = tuple(recorded)

    def __call__(self, function: Callable[..., Any]) -> Callable[[Any], Any]:
        def prepared(test_case: Any) -> Any:
            return function(test_case, **{name: os.environ[name.upper()] for name in self._names})

        return prepared


def _credential(kind: type, pool: str) -> Any:
    tenant, client_id, secret, authority = (
        os.environ[f"{pool}_{name}"] for name in ("TENANT_ID", "CLIENT_ID", "CLIENT_SECRET", "AUTHORITY_HOST")
    )
    return kind(tenant, client_id, secret, authority=authority)
