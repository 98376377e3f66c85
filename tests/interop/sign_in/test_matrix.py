"""Checks which principal the vault sees for each SDK, sign-in method and option of ``mhsm run``.

A probe takes arguments of the form METHOD or METHOD=ID. For each, it creates a credential, requests a key and
prints the error on one line. The vault denies every caller, and names the caller in its response.
"""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support import azure_programs
from tests.support.gateway_client import GatewayClient
from tests.support.running_pool import ROOT

pytestmark = [pytest.mark.pool, pytest.mark.slow, pytest.mark.full, pytest.mark.timeout(900)]

HERE = Path(__file__).parent
NEEDS = {
    "python": "python-sdk",
    "javascript": "javascript",
    "java": "examples/java",
    "dotnet": "dotnet-azure",
    "go": "examples/go",
}
LANGUAGES = [pytest.param(name, marks=pytest.mark.needs(group)) for name, group in NEEDS.items()]
HINT = "use --identity NAME"
SIGN_IN_ERROR = r"(?i)credential|identity|incomplete environment|no token file"
DEVELOPMENT, WORKER, APP = "development client", "user-assigned identity", "app's system-assigned identity"
SELECTED = dict.fromkeys(("chain", "client", "object", "resource"), WORKER)
UNSELECTED = ("default", "system", "production")
UNAVAILABLE = {"secret": None, "workload": None}
MATRIX = {
    "": dict.fromkeys((*UNSELECTED, "secret", "workload"), DEVELOPMENT) | SELECTED,
    "--credential managed-identity": dict.fromkeys(UNSELECTED, DEVELOPMENT) | SELECTED,
    "--identity shop": dict.fromkeys(UNSELECTED, APP) | SELECTED | UNAVAILABLE,
    "--identity worker --isolate": dict.fromkeys(UNSELECTED, WORKER) | SELECTED,
    "--identity worker --credential secret": {"secret": WORKER},
    "--identity worker --credential workload-identity": {"workload": WORKER},
    "--app shop": {"default": APP, "system": APP, "production": None} | SELECTED,
}
"""For the options of ``mhsm run``, the principal of each method. None means that sign-in fails."""
SDK_LIMITS = {
    "python": {"chain": DEVELOPMENT},
    "javascript": dict.fromkeys(("chain", "object", "resource"), DEVELOPMENT),
    "java": dict.fromkeys(("chain", "object", "resource"), DEVELOPMENT),
    "dotnet": {"chain": DEVELOPMENT},
    "go": {"chain": None},
}
"""The cells that differ without options, as listed in docs/guides/azure/identities.md."""


def execute(*command, **options):
    ended = subprocess.run(command, capture_output=True, text=True, timeout=600, check=False, **options)
    assert ended.returncode == 0, ended.stdout + ended.stderr
    return ended


def build(language, work):
    """Build a probe with the dependencies of the language's example, and return its command."""
    offline, example = ROOT / "scripts/offline", ROOT / "examples" / language
    match language:
        case "python":
            return [ROOT / ".programs/python-sdk/bin/python", HERE / "probe.py"]
        case "javascript":
            return ["env", f"NODE_PATH={ROOT}/.javascript/node_modules", "node", HERE / "probe.js"]
        case "java":
            (work / "src/main/java").mkdir(parents=True)
            shutil.copy(HERE / "Probe.java", work / "src/main/java")
            execute(offline, "mvn", "--offline", "--file", shutil.copy(example / "pom.xml", work), "compile")
            class_path = f"{work}/target/classes:{work}/target/dependency/*"
            return ["java", "-XX:TieredStopAtLevel=1", "-cp", class_path, "Probe"]
        case "dotnet":
            shutil.copy(HERE / "Probe.cs", work)
            project = shutil.copy(example / "Example.csproj", work)
            execute(offline, "dotnet", "build", project, "--disable-build-servers", "--output", work / "out")
            return [offline, "dotnet", work / "out/Example.dll"]
    execute(offline, "go", "build", "-o", work / "probe", HERE / "probe.go", cwd=example)
    return [work / "probe"]


class Probes:
    """Runs probes against a vault. The user-assigned identity "worker" is assigned to the app "shop"."""

    def __init__(self, pool, directories):
        self._pool, self._directories, self._commands = pool, directories, {}
        with pool.client("administrator") as administrator:
            administrator.create_vault("matrix", administrators=["client/application"])
        client = GatewayClient(pool.directory)

        def put(path, **fields):
            url = f"{client.subscription}/resourceGroups/matrix{path}"
            return client.call("PUT", url, {"location": "westeurope", **fields}).value

        put("")
        worker = put("/providers/Microsoft.ManagedIdentity/userAssignedIdentities/worker")
        both = {"type": "SystemAssigned, UserAssigned", "userAssignedIdentities": {worker["id"]: {}}}
        app = put("/providers/Microsoft.Web/sites/shop", identity=both, properties={})
        self._selectors = {
            **dict.fromkeys(("chain", "client"), worker["properties"]["clientId"]),
            "object": worker["properties"]["principalId"],
            "resource": worker["id"],
            "production": "0d6a2a3e-55c1-4f0b-9a57-3c1f4e8b7d20",
        }
        self._principals = {
            f"token/{client.client_id}": DEVELOPMENT,
            f"token/{worker['properties']['principalId']}": WORKER,
            f"token/{app['identity']['principalId']}": APP,
        }

    def command(self, language):
        if language not in self._commands:
            self._commands[language] = build(language, self._directories.mktemp(language))
        return self._commands[language]

    def run(self, language, options, methods):
        """Return the principal that the vault saw for each method, and the output."""
        arguments = [f"{method}={self._selectors.get(method, '')}".rstrip("=") for method in methods]
        run = [sys.executable, "-m", "hsm_pool.cli", "run", "--data-dir", self._pool.directory]
        variables = {"PATH": os.environ["PATH"], "AZURE_KEYVAULT_URL": "https://matrix.vault.azure.net"}
        ended = execute(*run, *options.split(), "--", *self.command(language), *arguments, env=variables)
        seen = {}
        for method, line in zip(methods, ended.stdout.splitlines(), strict=True):
            caller = re.search(r"Caller: (token/[0-9a-f-]{36})", line)
            assert caller or re.search(SIGN_IN_ERROR, line), line
            seen[method] = caller and self._principals[caller[1]]
        return seen, ended.stdout + ended.stderr


@pytest.fixture(scope="module")
def probes(pool, tmp_path_factory):
    return Probes(pool, tmp_path_factory)


@pytest.mark.sampled("language", "options")
@pytest.mark.parametrize("options", MATRIX, ids=lambda options: options or "plain")
@pytest.mark.parametrize("language", LANGUAGES)
def test_the_vault_sees_the_expected_principal(probes, language, options):
    expected = MATRIX[options] | ({} if options else SDK_LIMITS[language])
    seen, output = probes.run(language, options, expected)
    assert seen == expected, output
    assert (HINT in output) == (not options)


@pytest.mark.parametrize("language", LANGUAGES)
def test_the_hint_appears_if_the_selector_is_dropped(probes, language):
    for method in ("client", *SDK_LIMITS[language]):
        seen, output = probes.run(language, "", [method])
        assert (HINT in output) == (seen[method] == DEVELOPMENT), output


@pytest.mark.parametrize("language", LANGUAGES[2:])
def test_the_pools_own_url_works_with_the_options_in_the_manual(pool, probes, language, tmp_path):
    variables = azure_programs.environment(pool)
    page = (ROOT / "docs/guides/azure/sdks.md").read_text()
    trust = "keytool" + page.partition("\nkeytool")[2].partition("```")[0] if language == "java" else ""
    command = ["sh", "-ec", f'{trust}exec "$@"', "sh", *probes.command(language), "direct"]
    assert "KeyNotFound" in execute(*command, env=variables, cwd=tmp_path).stdout
