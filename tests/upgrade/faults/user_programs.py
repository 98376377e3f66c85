"""Programs as users write them, with only the public API. They report a failure as ``mhsm --json`` does."""

import asyncio
import json
import os
import sys
import uuid
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from pathlib import Path

import pytest
from azure.core.exceptions import ServiceRequestError, ServiceResponseError
from azure.identity import ClientSecretCredential
from azure.keyvault.keys import KeyClient

from hsm_pool.client.aio import AsyncPool
from hsm_pool.client.errors import NoResponse, PoolUnreachable
from hsm_pool.client.pool import Pool

_BURST = 150
_DIGEST = bytes(32)
_CALLS = {
    "get": lambda pool: pool.get_key("keys/signer"),
    "sign": lambda pool: pool.sign("keys/signer", "ES256", _DIGEST),
    "sign-dated": lambda pool: pool.sign("keys/dated", "ES256", _DIGEST),
    "create": lambda pool: pool.create_key(uuid.uuid4().hex, key_type="EC", curve="P-256"),
}


def _calls(name):
    return [_CALLS["sign"]] * _BURST if name == "burst" else [_CALLS[name]]


def _threads(name):
    with Pool.connect(os.environ["MHSM_DATA_DIR"]) as pool, ThreadPoolExecutor(_BURST) as threads:
        futures = [threads.submit(call, pool) for call in _calls(name)]
        return [future.exception() for future in futures]


def _asyncio(name):
    async def run():
        async with AsyncPool.connect(os.environ["MHSM_DATA_DIR"]) as pool:
            return await asyncio.gather(*(call(pool) for call in _calls(name)), return_exceptions=True)

    return asyncio.run(run())


def _sdk(name):
    variables = json.loads(Path("environment.json").read_text())
    os.environ.update(variables)
    secret = (variables[f"AZURE_{part}"] for part in ("TENANT_ID", "CLIENT_ID", "CLIENT_SECRET"))
    credential = ClientSecretCredential(*secret, disable_instance_discovery=True)
    options = {"verify_challenge_resource": False, "connection_timeout": 5, "read_timeout": 5}
    keys = KeyClient(variables["AZURE_MANAGEDHSM_URL"], credential, retry_backoff_factor=0.1, **options)
    call = {
        "sign-in": partial(credential.get_token, "https://managedhsm.azure.net/.default"),
        "get": partial(keys.get_key, "signer"),
        "sign": partial(keys.get_cryptography_client("dated").sign, "ES256", _DIGEST),
        "create": partial(keys.create_ec_key, uuid.uuid4().hex, hardware_protected=True),
    }[name]
    return [call()]


def reason_of(error):
    # Timing decides whether a connection is refused, reset or silent.
    if isinstance(error, ServiceRequestError | ServiceResponseError | NoResponse | PoolUnreachable):
        return "no response"
    return f"{type(error).__name__} {getattr(error, 'status_code', None) or ''}".strip()


def exit_with(errors, reason=""):
    """Print the distinct reasons of the errors, and return the exit code."""
    reason = reason or ", ".join(sorted(set(map(reason_of, errors))))
    print(json.dumps({"error": {"message": str(errors[:1])[:300], "reason": reason}}), file=sys.stderr)
    return int(bool(errors))


def main():
    """Run ``program CLIENT CALL``."""
    _, client, name = sys.argv
    try:
        results = {"Pool": _threads, "AsyncPool": _asyncio, "sdk": _sdk}[client](name)
    except Exception as error:  # noqa: BLE001 - it is the outcome
        results = [error]
    errors = [result for result in results if isinstance(result, Exception)]
    # If a whole burst fails, timing decides which calls are sent, and so the mix of reasons.
    return exit_with(errors, "every call failed" if len(errors) == _BURST else "")


def fixtures():
    """Run ``fixtures TEST`` of fixture_suite.py on the running pool."""
    errors = []

    class Recorder:
        def pytest_runtest_makereport(self, call):
            if call.excinfo:
                errors.append(call.excinfo.value)

    # With this variable, pytest-xdist's first worker gets the pool of the controller.
    os.environ["_MHSM_PYTEST_POOL"] = os.environ["MHSM_DATA_DIR"]
    options = ["-c", os.devnull, "--noconftest", "--disable-plugin-autoload", "-p", "no:cacheprovider"]
    options += ["--basetemp", f"pytest-{sys.argv[1]}", "-p", "hsm_pool.testing"]
    code = pytest.main([*options, f"fixture_suite.py::test_{sys.argv[1]}"], [Recorder()])
    return exit_with(errors) or int(code)
