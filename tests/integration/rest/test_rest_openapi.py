"""Every REST response conforms to the OpenAPI document, whatever the request (G8)."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from itertools import chain
from pathlib import Path
from typing import Any

import pytest

from hsm_pool.tools.openapi.document import openapi_document
from tests.support.in_process.pool import InProcessPool
from tests.support.rest_client import RestClient
from tests.support.running_pool import ROOT, RunningPool
from tests.support.vault_client import VaultClient

pytestmark = [pytest.mark.pool, pytest.mark.slow, pytest.mark.timeout(1800)]

CHECKS = (
    "not_a_server_error",
    "status_code_conformance",
    "content_type_conformance",
    "response_schema_conformance",
)
USED = {"ec": {"kty": "EC"}, "oct": {"kty": "oct"}, "rsa": {"kty": "RSA"}}
"""Keys to read and to use; another one is changed and deleted."""
CHANGED = {"changed": {"kty": "EC"}}
IDS = ["6f1f7ac5-8b5c-4b8e-9a3e-0d1b1a2f3c4d"]
"""The ids used for roles and assignments."""
DELETING = "/keys/{name}"
"""Without it there would be no deleted key."""
CONFIGURATION = """
color = false
hooks = "tests.support.closed_storage"
tls-verify = {authorities}

[cache]
enabled = false

[headers]
Authorization = {authorization}
{host}

[generation]
database = "none"

# From answers it would learn which roles its own client has, and take them away.
[phases.coverage.extra-data-sources]
responses = false
[phases.fuzzing.extra-data-sources]
responses = false

# A partition that waits for the machine says so.
[checks.not_a_server_error]
expected-statuses = ["2xx", "4xx", 503]
"""


def routes_of(*, vault: bool) -> dict[str, Any]:
    """Return a copy of the document with only the routes of a vault, or only those of the Managed HSM."""
    document: dict[str, Any] = json.loads(json.dumps(openapi_document()))
    for path, operations in list(document["paths"].items()):
        servers = [operation.pop("servers", None) for operation in operations.values()]
        if any(servers) != vault:
            del document["paths"][path]
    return document


def with_names(versions: dict[str, str]) -> dict[str, Any]:
    """Return the document with the names of existing objects, since any other name only gives a 404."""
    document = routes_of(vault=False)
    for path, operations in document["paths"].items():
        for method, operation in operations.items():
            kept = USED if "crypto" in operation["tags"] or method == "get" else CHANGED
            # The first one is tried most: it has to fit the operation.
            names = sorted(
                kept, key=lambda name: name != ("ec" if path.endswith(("sign", "verify")) else "oct")
            )
            known = {"name": names, "version": [versions[name] for name in names], "id": IDS}
            for parameter in operation["parameters"]:
                if parameter["name"] in known:
                    parameter["schema"]["enum"] = known[parameter["name"]]
    return document


def succeeded(events: Path) -> set[str]:
    """Return the operations that succeeded at least once."""
    found = set()
    for line in events.read_text().splitlines():
        recorder = json.loads(line).get("ScenarioFinished", {}).get("recorder", {})
        responses = [exchange["response"] for exchange in recorder.get("interactions", {}).values()]
        if any(response and response["status_code"] < 300 for response in responses):
            found.add(recorder["label"])
    return found


@pytest.mark.full
@pytest.mark.longer_with_soak
@pytest.mark.timeout(2700)
def test_each_answer_is_described(
    pool: RunningPool,
    tmp_path: Path,
    seed: int,
    soak: bool,
) -> None:
    """Run schemathesis with examples, boundary values, and generated valid and invalid requests.

    Every path is tested. A full restore and a security domain upload change nothing here: no storage
    responds, and the pool is neither new nor locked.
    """
    pytest.importorskip("schemathesis", reason="scripts/setup object-store was not run")
    user = RestClient(pool, name="development")
    versions = {}
    for name, kind in {**USED, **CHANGED}.items():
        created = user.call("POST", f"/keys/{name}/create", kind)
        versions[name] = created.value["key"]["kid"].rpartition("/")[2]
    examples = 200 if soak else 20
    run_schemathesis(pool, user, with_names(versions), tmp_path, seed, examples, "examples,coverage,fuzzing")


@pytest.mark.full
def test_each_response_of_a_vault_is_described(api_pool: InProcessPool, tmp_path: Path, seed: int) -> None:
    """Boundary values are left out: there are thousands for a certificate policy, and they take minutes."""
    pytest.importorskip("schemathesis", reason="scripts/setup object-store was not run")
    user = RestClient(api_pool, name="development")
    with api_pool.client("administrator") as administrator:
        administrator.create_vault("described", administrators=[user.principal])
    call = VaultClient(user, "described")
    policy = {"issuer": {"name": "Self"}, "key_props": {"kty": "EC"}, "x509_props": {"subject": "CN=a"}}
    for name in ("read", "changed"):
        assert call("PUT", f"/secrets/secrets-{name}", {"value": "a"}).status == 200
        assert call("POST", f"/certificates/certificates-{name}/create", {"policy": policy}).status == 202
    described = routes_of(vault=True)
    for path, operations in described["paths"].items():
        kind = "secrets" if "secrets" in path else "certificates"
        for method, operation in operations.items():
            for parameter in operation["parameters"]:
                if parameter["name"] == "name":
                    parameter["schema"]["enum"] = [f"{kind}-{'read' if method == 'get' else 'changed'}"]
    run_schemathesis(
        api_pool, user, described, tmp_path, seed, 5, "examples,fuzzing", "described.vault.localhost"
    )


def run_schemathesis(
    pool: RunningPool | InProcessPool,
    user: RestClient,
    described: dict[str, Any],
    tmp_path: Path,
    seed: int,
    examples: int,
    phases: str,
    host: str = "",
) -> None:
    document, events = tmp_path / "openapi.json", tmp_path / "events.ndjson"
    document.write_text(json.dumps(described))
    configuration = tmp_path / "schemathesis.toml"
    configuration.touch(0o600)
    configuration.write_text(
        CONFIGURATION.format(
            authorities=json.dumps(pool.connection.client_ca_file),
            authorization=json.dumps(user.authorization["Authorization"]),
            host=f'Host = "{host}:{user.port}"' if host else "",
        )
    )
    options = {
        "--url": f"https://localhost:{user.port}",
        "--checks": ",".join(CHECKS),
        "--phases": phases,
        "--max-examples": str(examples),
        "--seed": str(seed),
        "--warnings": "off",
        "--request-timeout": "60",
        "--report-ndjson-path": str(events),
    }
    program = (str(Path(sys.executable).with_name("schemathesis")), "--config-file", str(configuration))
    done = subprocess.run(
        [*program, "run", str(document), "--continue-on-failure", *chain.from_iterable(options.items())],
        cwd=ROOT,
        env={**os.environ, "PYTHONPATH": str(ROOT)},
        capture_output=True,
        text=True,
        check=False,
    )
    assert done.returncode == 0, done.stdout + done.stderr
    operations = sum(len(methods) for methods in described["paths"].values())
    assert f"Selected: {operations}/{operations}" in done.stdout
    assert len(succeeded(events)) > operations // 4
