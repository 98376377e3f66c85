"""Run Microsoft's own SDK test suites against pools: ``scripts/azure-suites``.

The suites come from the SDKs' source distributions, which are unpacked in a temporary directory and never
stored. This project supplies only the helpers that Microsoft does not publish (stand_ins/). The Go suites run
from Go's module cache, at the versions in go_suites/go.mod.
"""

from __future__ import annotations

import argparse
import base64
import http.server
import json
import os
import random
import re
import ssl
import subprocess
import sys
import tarfile
import tempfile
import threading
import uuid
import xml.etree.ElementTree as ET
from collections import Counter
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from azure.storage.blob import BlobServiceClient
from cryptography.hazmat.primitives.asymmetric import rsa
from joserfc.jwk import RSAKey

from benchmarks.bench_pool import BenchmarkPool
from hsm_pool.cli.pool import strict_options
from hsm_pool.client import tokens
from hsm_pool.client.azure import azure_environment
from hsm_pool.client.azure.compat_summary import summary_lines
from hsm_pool.client.connection import RestConnection
from hsm_pool.common.azure.compat_rules import RULES
from hsm_pool.common.settings import PartitionSettings, load
from hsm_pool.tools.external_key_manager.pool_side import PoolSide
from hsm_pool.tools.external_key_manager.server import ExternalKeyManager
from security_domain.officers import make_officer, save_private_key
from tests.support.object_stores import azurite
from tests.support.reserved_ports import reserved_ports

_ROOT = Path(__file__).resolve().parent.parent.parent
_STAND_INS = Path(__file__).resolve().parent / "stand_ins"
_PYTHON = _ROOT / ".azure-suites" / "bin" / "python"
_GO_MODULE = Path(__file__).resolve().parent / "go_suites"
_GO_PACKAGES = "github.com/Azure/azure-sdk-for-go/sdk/security/keyvault"
_GO_OUTCOMES = {"pass": "passed", "fail": "failure", "skip": "skipped"}
_ATTESTATION = "/attestation"
_CONTAINER = "backups"
_EXTERNAL_KEY = "wrapping-1"
_VAULT = "suites"
_HSM = "suites-hsm"
_SECONDS = 1800
_PYTEST_FINISHED = {0, 1, 5}
"""pytest's exit codes when it has run all the selected tests: all passed, some failed, none were selected."""


_KNOWN_FAILURES = {
    "test_backup_client_async.TestBackupClientTests::test_backup_restore_sas": (
        "the test asks the result of a check for a member, and Microsoft's client returns None"
    ),
}
"""Tests that cannot pass anywhere, and why."""
_CUT_OFF = re.compile(r"Service(Request|Response)Error")
"""azure-core retries requests that got no response or no connection, except for POST."""


@dataclass(frozen=True, slots=True)
class Suite:
    """The test suite of one SDK."""

    version: str
    runs: tuple[tuple[str, ...], ...]
    """Arguments of pytest; each run has pools of its own."""
    left_out: tuple[tuple[str, str], ...] = ()
    """The certificate and key files under tests/ that the distribution omits."""
    active: bool = True
    """Whether the pool is activated first. If not, the tests get two pools and activate them."""


# Select only tests that call a server, and run the vault tests with the newest API version only.
_OF_A_VAULT = ("tests", "-k", "2026-04-01 and not supported or id_with_version")
SUITES = {
    "azure-keyvault-keys": Suite("4.12.0b3", (("tests", "-k", "mhsm"), ("tests", "-k", "_vault"))),
    "azure-keyvault-secrets": Suite("4.12.0", (_OF_A_VAULT,)),
    "azure-keyvault-certificates": Suite("4.12.0", (_OF_A_VAULT,), left_out=(("ca.crt", "ca.key"),)),
    "azure-keyvault-administration": Suite("4.8.0b3", (("tests",),)),
    "azure-keyvault-securitydomain": Suite(
        "1.0.0b4",
        (("tests/test_security_domain.py",), ("tests/test_security_domain_async.py",)),
        left_out=tuple(
            (f"resources/certificate{number}.cer", f"resources/certificate{number}.pem")
            for number in range(3)
        ),
        active=False,
    ),
}
GO_SUITES = dict(re.findall(r"/keyvault/(az[a-z]+) v(\S+)", (_GO_MODULE / "go.mod").read_text()))
"""The version of each Go client."""


def sources(name: str, suite: Suite, directory: Path) -> Path:
    """Download the source distribution of an SDK and unpack it; return its directory."""
    pip = [_PYTHON, "-m", "pip", "download", "--quiet", "--pre", "--no-deps", "--no-build-isolation"]
    wanted = ["--no-binary", ":all:", "--dest", str(directory), f"{name}=={suite.version}"]
    subprocess.run([*pip, *wanted], check=True, timeout=_SECONDS)
    (archive,) = directory.glob(f"{name.replace('-', '_')}-*.tar.gz")
    with tarfile.open(archive) as tar:
        tar.extraction_filter = getattr(tarfile, "data_filter", None)  # not in Debian 12's Python
        tar.extractall(directory)  # noqa: S202
    source = directory / archive.name.removesuffix(".tar.gz")
    for certificate_file, key_file in suite.left_out:
        certificate_pem, key = make_officer(certificate_file)
        (source / "tests" / certificate_file).parent.mkdir(exist_ok=True)
        (source / "tests" / certificate_file).write_bytes(certificate_pem)
        (source / "tests" / key_file).write_bytes(save_private_key(key))
    return source


@contextmanager
def attestations(pool: BenchmarkPool) -> Iterator[str]:
    """Serve attestation tokens as the suites request them: GET .../generate-test-token."""
    connection = pool.connection
    key = rsa.generate_private_key(65537, 2048)
    public = {**RSAKey.import_key(key).as_dict(private=False), "kid": "environment", "use": "enc"}

    class Handler(http.server.BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            issued = tokens.development_attestation(connection, {"sdk-test": True}, [public])
            content = json.dumps({"token": issued["attestation_token"]}).encode()
            self.send_response(200)
            self.send_header("Content-Length", str(len(content)))
            self.end_headers()
            self.wfile.write(content)

        def log_message(self, *_: object) -> None:
            """Suppress request logging."""

    identity = load(PartitionSettings, pool.directory / "nodes" / "0" / "partition.json").client_plane
    server = http.server.ThreadingHTTPServer(("127.0.0.1", 0), Handler)
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(identity.certificate_file, identity.key_file)
    server.socket = context.wrap_socket(server.socket, server_side=True)
    threading.Thread(target=server.serve_forever, daemon=True).start()
    try:
        # Every pool's development attestation authority accepts this name, with any port.
        yield f"https://127.0.0.1:{server.server_port}{_ATTESTATION}"
    finally:
        server.shutdown()
        server.server_close()


@contextmanager
def storage(pool: BenchmarkPool, directory: Path) -> Iterator[dict[str, str]]:
    """Run blob storage for backups; yield the environment variables that the suites need for it."""
    identity = load(PartitionSettings, pool.directory / "nodes" / "0" / "partition.json").client_plane
    with azurite(directory, identity) as running:
        client = BlobServiceClient.from_connection_string(
            running.connection, connection_verify=identity.ca_file
        )
        client.create_container(_CONTAINER)
        yield {
            "BLOB_STORAGE_URL": running.url,
            "BLOB_CONTAINER_NAME": _CONTAINER,
            "BLOB_STORAGE_SAS_TOKEN": running.shared_access_signature(_CONTAINER, "rcwdl"),
        }


@contextmanager
def external_keys(pool: BenchmarkPool, port: int) -> Iterator[dict[str, str]]:
    """Run an external key manager for a pool; yield the variables that the suites need for it."""
    side = PoolSide(pool.connection)
    client = tokens.development_token(pool.connection, "development")["oid"]
    pool.mhsm("role", "assignment", "create", "--assignee", client, "--role", "Managed HSM EKM Administrator")
    with ExternalKeyManager({_EXTERNAL_KEY: os.urandom(32)}, *side.client_certificate(), port) as manager:
        side.connect(manager)
        yield {
            "EKM_PROXY_HOST": manager.host,
            "EKM_SERVER_CA_CERTIFICATE": base64.b64encode(manager.server_ca_certificate).decode(),
            "EKM_EXTERNAL_ID": _EXTERNAL_KEY,
            "EKM_PRIVATE_LINK_SERVICE_ID": manager.host,
        }


@contextmanager
def killing(pool: BenchmarkPool, chance: random.Random) -> Iterator[Counter[int]]:
    """Repeatedly kill a random partition with SIGKILL, each time after all three serve again."""
    over, kills = threading.Event(), Counter[int]()

    def kill() -> None:
        while not over.wait(chance.uniform(0.5, 3.0)):
            if pool.all_serve():
                index = chance.randrange(3)
                with suppress(ProcessLookupError):  # it has just exited
                    pool.kill(index, "partition")
                    kills[index] += 1

    thread = threading.Thread(target=kill)
    thread.start()
    try:
        yield kills
    finally:
        over.set()
        thread.join()
    if not kills:
        print("not checked: --kill, because the tests ended before the first kill", file=sys.stderr)


def environment(
    pool: BenchmarkPool, second: BenchmarkPool, attestation_url: str, extra_variables: dict[str, str]
) -> dict[str, str]:
    """Return the suites' environment: the variables of ``mhsm env``, plus those that they also need."""
    rest, other = pool.connection.rest, second.connection.rest
    assert rest
    assert other
    found = azure_environment.variables(pool.connection, rest, _VAULT)
    for bundle in {found["SSL_CERT_FILE"], found["REQUESTS_CA_BUNDLE"]}:
        with Path(bundle).open("ab") as authorities:
            authorities.write(Path(other.ca_file).read_bytes())
    # Microsoft's tests treat any authority other than Entra ID's as another cloud, and then skip some tests.
    del found["AZURE_AUTHORITY_HOST"]
    return {
        **os.environ,
        **found,
        **_client("PRIMARY", rest),
        **_client("SECONDARY", other),
        "PYTHONPATH": str(_STAND_INS),
        "AZURE_TEST_RUN_LIVE": "true",
        "SECONDARY_MANAGEDHSM_URL": other.url,
        "AZURE_KEYVAULT_ATTESTATION_URL": attestation_url,
        "KEYVAULT_TENANT_ID": rest.tenant_id,
        "KEYVAULT_CLIENT_ID": rest.client_id,
        "KEYVAULT_CLIENT_SECRET": rest.client_secret,
        "KEYVAULT_SKU": "premium",
        "MANAGED_IDENTITY_CLIENT_ID": str(uuid.uuid4()),  # has no role until a test assigns one
        **extra_variables,
    }


def _client(pool: str, rest: RestConnection) -> dict[str, str]:
    """Return the variables from which the stand-ins read a pool's development client."""
    return {
        f"{pool}_TENANT_ID": rest.tenant_id,
        f"{pool}_AUTHORITY_HOST": rest.authority,
        f"{pool}_CLIENT_ID": rest.client_id,
        f"{pool}_CLIENT_SECRET": rest.client_secret,
    }


def run(
    name: str, arguments: list[str], kill_seed: int | None = None, pool_options: Sequence[str] = ()
) -> list[tuple[str, str, str]]:
    """Run a suite; return (test, outcome, first line of the reason) of each test.

    Args:
        name: The suite's name.
        arguments: Extra arguments for pytest.
        kill_seed: If given, partitions are killed during the run, at times drawn from this seed.
        pool_options: Extra options for mhsm up.
    """
    suite = SUITES[name]
    outcomes: list[tuple[str, str, str]] = []
    with tempfile.TemporaryDirectory(prefix="azure-suite-") as temporary:
        source = sources(name, suite, Path(temporary))
        for number, chosen in enumerate(suite.runs):
            with ExitStack() as stack:
                directory = Path(temporary)
                (port,) = reserved_ports(1)
                options = ("--external-key-manager", f"localhost:{port}", *pool_options)
                pool = BenchmarkPool(directory / f"pool-{number}", options=options)
                second = stack.enter_context(closing(pool))
                extra_variables: dict[str, str] = {}
                named: list[str] = []
                if suite.active:
                    pool.activate(pool.domain)
                    pool.mhsm("vault", "create", _VAULT, "--sku", "premium")
                    place_of_pool = ["--data-dir", str(pool.directory)]
                    named = [sys.executable, "-m", "hsm_pool.cli", "vault", "run", *place_of_pool, "--"]
                    extra_variables |= stack.enter_context(external_keys(pool, port))
                else:
                    second = BenchmarkPool(directory / f"second-{number}", options=tuple(pool_options))
                    stack.enter_context(closing(second))
                url = stack.enter_context(attestations(pool))
                extra_variables |= stack.enter_context(storage(pool, directory))
                kills = None
                if kill_seed is not None:
                    kills = stack.enter_context(killing(pool, random.Random(kill_seed)))
                report = directory / f"report-{number}.xml"
                plugins = [
                    "-p",
                    "azure_suite_plugin",
                    "-p",
                    "no:cacheprovider",
                    "-o",
                    "asyncio_mode=auto",
                    "-q",
                ]
                done = subprocess.run(
                    [*named, _PYTHON, "-m", "pytest", *plugins, f"--junitxml={report}", *chosen, *arguments],
                    cwd=source,
                    env=environment(pool, second, url, extra_variables),
                    check=False,
                    timeout=_SECONDS,
                    stdout=sys.stderr,
                )
                outcomes += _outcomes(report, killed=kills is not None)
                if done.returncode not in _PYTEST_FINISHED:
                    outcomes.append((name, "error", f"pytest exited with {done.returncode}"))
                if suite.active and kills is None:
                    with pool.client("administrator") as client:
                        print(*summary_lines(client.compat_findings()), sep="\n", file=sys.stderr)
                if kills is not None:
                    print(f"{name}: killed {dict(kills)} (partition: times)", file=sys.stderr)
    return outcomes


def _outcomes(report: Path, *, killed: bool) -> Iterator[tuple[str, str, str]]:
    for case in ET.parse(report).iter("testcase"):  # noqa: S314 - pytest wrote it
        found = next((child for child in case if child.tag in {"failure", "error", "skipped"}), None)
        name = f"{case.get('classname', '').rpartition('tests.')[2]}::{case.get('name')}"
        reason = "" if found is None else (found.get("message") or "").partition("\n")[0]
        fault = _KNOWN_FAILURES.get(name.partition("[")[0])
        if found is None:
            yield name, "passed", ""
        elif fault and "has no attribute 'error'" in reason:
            yield name, "own fault", fault
        elif killed and _CUT_OFF.search(reason):
            yield name, "cut off", "a POST, or its connection, was in progress at a partition that was killed"
        else:
            yield name, found.tag, reason


def run_go(
    name: str, arguments: list[str], kill_seed: int | None = None, pool_options: Sequence[str] = ()
) -> list[tuple[str, str, str]]:
    """Run a Go client's tests in live mode under ``mhsm run``. See :func:`run`; ``arguments`` go to Go."""
    subprocess.run([_ROOT / "scripts" / "setup", _GO_MODULE], check=True, timeout=_SECONDS)
    print(f"{name}: building and running the tests", file=sys.stderr)
    with tempfile.TemporaryDirectory(prefix="azure-suite-") as temporary, ExitStack() as stack:
        (port,) = reserved_ports(1)
        options = ("--name", _HSM, "--external-key-manager", f"localhost:{port}", *pool_options)
        pool = BenchmarkPool(Path(temporary) / "pool", options=options, attended=False)
        stack.enter_context(closing(pool))
        pool.mhsm("vault", "create", _VAULT, "--sku", "premium")
        variables = {
            "AZURE_RECORD_MODE": "live",
            "AZURE_KEYVAULT_URL": f"https://{_VAULT}.vault.azure.net/",
            "AZURE_MANAGEDHSM_URL": f"https://{_HSM}.managedhsm.azure.net/",
            "AZURE_KEYVAULT_ATTESTATION_URL": stack.enter_context(attestations(pool)),
            **stack.enter_context(external_keys(pool, port)),
        }
        if kill_seed is not None:
            stack.enter_context(killing(pool, random.Random(kill_seed)))
        mhsm_run = [sys.executable, "-m", "hsm_pool.cli", "run", "--data-dir", str(pool.directory), "--"]
        go_test = ["go", "test", "-json", "-count=1", "-vet=off", f"{_GO_PACKAGES}/{name}", *arguments]
        done = subprocess.run(
            [_ROOT / "scripts" / "offline", *mhsm_run, *go_test],
            cwd=_GO_MODULE,
            env=os.environ | variables,
            check=False,
            timeout=_SECONDS,
            stdout=subprocess.PIPE,
            text=True,
        )
    outcomes = list(_go_outcomes(done.stdout))
    if done.returncode and all(outcome in {"passed", "skipped"} for _, outcome, _ in outcomes):
        outcomes.append((name, "error", f"go test exited with {done.returncode}"))
    return outcomes


def _go_outcomes(events: str) -> Iterator[tuple[str, str, str]]:
    """Yield the outcome of each test and subtest in the output of ``go test -json``, and print their logs."""
    logs: dict[str, list[str]] = {}
    for event in map(json.loads, events.splitlines()):
        test, line = event.get("Test", ""), event.get("Output", "").strip()
        if line and not line.startswith(("===", "---")):
            logs.setdefault(test, []).append(line)
            print(line, file=sys.stderr)
        if test and (outcome := _GO_OUTCOMES.get(event["Action"])):
            reason = "" if outcome == "passed" else " ".join(logs.get(test, []))
            yield test, outcome, reason


def main() -> int:
    """Run the command."""
    parser = argparse.ArgumentParser(prog="scripts/azure-suites", description=__doc__)
    groups = {"all": list(SUITES), "go": list(GO_SUITES)}
    parser.add_argument(
        "suite",
        nargs="?",
        choices=[*SUITES, *GO_SUITES, *groups],
        default="all",
        help="one client, all Python clients (the default), or all Go clients",
    )
    parser.add_argument("--json", action="store_true", help="print one JSON object")
    parser.add_argument("--kill", type=int, metavar="SEED", help="kill partitions at random meanwhile")
    parser.add_argument("--strict", action=argparse.BooleanOptionalAction, help="as for mhsm up")
    parser.add_argument("--strict-except", action="append", default=[], choices=RULES, metavar="RULE")
    given, more = parser.parse_known_args()
    names = groups.get(given.suite, [given.suite])
    pool_options = strict_options.arguments(given.strict, given.strict_except)
    outcomes = {
        name: (run_go if name in GO_SUITES else run)(name, more, given.kill, pool_options) for name in names
    }
    for name, tests in outcomes.items():
        if all(outcome == "skipped" for _, outcome, _ in tests):
            tests.append((name, "error", "not checked: no test ran"))
    if given.json:
        print(json.dumps(outcomes))
    else:
        for name, tests in outcomes.items():
            version = GO_SUITES.get(name) or SUITES[name].version
            print(f"{name} {version}: {dict(Counter(outcome for _, outcome, _ in tests))}")
            for test, outcome, reason in tests:
                if outcome != "passed":
                    print(f"  {outcome:8} {test}: {reason[:200]}")
    return int(any(outcome in {"failure", "error"} for tests in outcomes.values() for _, outcome, _ in tests))


if __name__ == "__main__":
    sys.exit(main())
