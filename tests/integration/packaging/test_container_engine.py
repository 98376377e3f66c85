"""The container image on Podman: the commands of container.md, both Compose files and MhsmContainer."""

from __future__ import annotations

import json
import os
import re
import resource
import secrets
import shutil
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest
import yaml

from tests.support import grpc_examples, tutorials
from tests.support.kernel import needs_mounts
from tests.support.podman import COMMAND_SECONDS, Engine, running_engine
from tests.support.running_pool import ROOT, until
from tests.upgrade.released import VERSION_1_0, NoHistory, unpack

pytestmark = [
    pytest.mark.pool,
    pytest.mark.slow,
    pytest.mark.full,
    pytest.mark.needs("container", "python-sdk"),
    needs_mounts,
]

IMAGE = "mhsm-pool-simulator"
EXAMPLE = ROOT / "examples" / "container"
SECRET = secrets.token_hex(16)
CREDENTIALS = {
    "TENANT_ID": "11111111-1111-1111-1111-111111111111",
    "CLIENT_ID": "22222222-2222-2222-2222-222222222222",
    "CLIENT_SECRET": SECRET,
}
HEALTH = ("python", "-m", "hsm_pool.cli.container", "health")
APP = (ROOT / ".programs/python-sdk/bin/python", EXAMPLE / "app.py")
TESTCONTAINERS_VARIABLES = {
    "TESTCONTAINERS_RYUK_DISABLED": "true",  # its image would come from a registry
    # If the tests run in a container, Testcontainers would assume that the engine is outside of it.
    "TESTCONTAINERS_CONNECTION_MODE": "docker_host",
    "TESTCONTAINERS_HOST_OVERRIDE": "127.0.0.1",
}


@pytest.fixture(scope="module")
def shared_engine() -> Iterator[Engine]:
    # Compose names the application's image after the project and the service.
    images = {IMAGE: (ROOT / "deploy/Dockerfile", ROOT), "container_app": (EXAMPLE / "Dockerfile", EXAMPLE)}
    with running_engine(images) as engine:
        yield engine


@pytest.fixture
def engine(shared_engine: Engine) -> Iterator[Engine]:
    yield shared_engine
    shared_engine.remove_all()


def await_health(engine: Engine, container: str) -> None:
    deadline = time.monotonic() + COMMAND_SECONDS
    while True:
        engine.run("podman", "healthcheck", "run", container, check=False)
        state = engine.podman("inspect", "--format={{.State.Status}} {{.State.Health.Status}}", container)
        if state == "running healthy":
            return
        assert state.startswith("running") and time.monotonic() < deadline, engine.log(container)
        time.sleep(1)


def start(engine: Engine, *options: str) -> None:
    engine.podman("run", "--detach", "--name=mhsm", *options, IMAGE)
    await_health(engine, "mhsm")


def stop(engine: Engine, container: str) -> str:
    """Return the exit code, which is 137 if the container needed SIGKILL."""
    engine.podman("stop", "--time=40", container)
    return engine.podman("inspect", "--format={{.State.ExitCode}}", container)


def test_the_image_needs_no_variables_or_capabilities(engine: Engine) -> None:
    start(engine, "--cap-drop=all", "--publish=127.0.0.1:18443:8443")
    users = engine.podman("exec", "mhsm", "sh", "-c", "grep -hs ^Uid: /proc/[0-9]*/status || true")
    assert set(users.split()) == {"Uid:", "10001"}
    network = engine.podman("inspect", "--format={{.NetworkSettings.SandboxKey}}", "mhsm")
    listening = engine.run("nsenter", f"--net={network}", "ss", "-ltnH").stdout.splitlines()
    public = {line.split()[3] for line in listening if "127.0.0.1" not in line}
    assert public == {"0.0.0.0:8080", "0.0.0.0:8443", "0.0.0.0:8451"}
    assert engine.run("curl", "--insecure", "https://127.0.0.1:18443/_mhsm/ready").stdout == '{"ready":true}'
    printed = json.loads(engine.podman("exec", "mhsm", "mhsm", "env", "--proxy", "--json"))
    assert stop(engine, "mhsm") == "0"
    log = engine.log("mhsm")
    assert "partition-0 | " in log
    assert printed["AZURE_CLIENT_SECRET"] not in log


def test_the_quick_start_serves_the_host_and_keeps_its_data(engine: Engine, tmp_path: Path) -> None:
    options = ["--publish=127.0.0.1:8080:8080", "--volume=mhsm:/data"]
    options += [f"--env=MHSM_{name}={value}" for name, value in CREDENTIALS.items()]
    # Kubernetes sets this variable if a Service is named mhsm-console.
    console = ["--env=MHSM_CONSOLE_PORT=tcp://192.0.2.1:8800", f"--env=MHSM_CONSOLE_SECRET={SECRET}"]
    start(engine, *options, *console, "--publish=127.0.0.1:8800:8800")
    assert "https://kv1.vault.azure.net" in engine.podman("exec", "mhsm", "mhsm", "vault", "create", "kv1")
    engine.podman("cp", EXAMPLE / "seed.yaml", "mhsm:/tmp/seed.yaml")
    engine.podman("exec", "mhsm", "mhsm", "apply", "/tmp/seed.yaml")  # noqa: S108
    engine.podman("cp", "mhsm:/certs/mhsm-ca-bundle.crt", tmp_path)
    proxy = {
        "AZURE_KEYVAULT_URL": "https://kv1.vault.azure.net",
        "HTTPS_PROXY": "http://127.0.0.1:8080",
        "REQUESTS_CA_BUNDLE": str(tmp_path / "mhsm-ca-bundle.crt"),
    }
    client = proxy | {f"AZURE_{name}": value for name, value in CREDENTIALS.items()}
    assert engine.run(*APP, variables=client).stdout == "hello, run 1\n"
    identity = proxy | {"IDENTITY_ENDPOINT": "http://127.0.0.1:8080/msi/token", "IDENTITY_HEADER": SECRET}
    assert engine.run(*APP, variables=identity).stdout == "hello, run 2\n"
    wrong = client | {"AZURE_CLIENT_SECRET": secrets.token_hex(16)}
    assert "AADSTS7000215" in engine.run(*APP, variables=wrong, check=False).stderr
    assert "403" in engine.run("curl", "https://127.0.0.1:8800/", variables=proxy, check=False).stderr
    assert 'name="secret"' in engine.run("curl", "--location", "http://127.0.0.1:8800/").stdout

    # The CA that macOS and Windows users import is sufficient, and is valid only for Azure's names.
    ca_file = tmp_path / "cloud-ca.crt"
    engine.podman("cp", "mhsm:/data/pool/pki/cloud-ca.crt", ca_file)
    assert "Name Constraints: critical" in engine.run("openssl", "x509", "-text", "-in", ca_file).stdout
    engine.podman("kill", "mhsm")
    engine.podman("rm", "--force", "mhsm")
    start(engine, *options)
    only_this_ca = client | {"REQUESTS_CA_BUNDLE": str(ca_file)}
    assert engine.run(*APP, variables=only_this_ca).stdout == "hello, run 3\n"


@pytest.mark.parametrize(
    ("option", "cause"),
    [("--env=MHSM_CLIENT_SECRET=short", "MHSM_CLIENT_SECRET"), ("--volume=/dev/null:/usr/bin/etcd", "etcd")],
    ids=["invalid-variable", "no-etcd"],
)
def test_a_failed_start_is_reported_in_a_few_lines(engine: Engine, option: str, cause: str) -> None:
    result = engine.run("podman", "run", option, IMAGE, check=False)
    assert result.returncode
    assert cause in result.stderr
    assert "Traceback" not in result.stderr
    assert len(result.stderr.splitlines()) <= 6, result.stderr


def test_the_compose_example_runs_and_keeps_its_data(engine: Engine) -> None:
    def compose(*arguments: str) -> str:
        command = ("--file", EXAMPLE / "compose.yaml", *arguments)
        return engine.compose(*command, variables={"MHSM_CLIENT_SECRET": SECRET}).stdout.strip()

    with engine.health_checks():
        assert compose("run", "--rm", "-T", "app") == "hello, run 1"
        compose("down")
        assert compose("run", "--rm", "-T", "app") == "hello, run 2"


def test_three_containers_form_one_pool(engine: Engine, tmp_path: Path) -> None:
    deployment = yaml.safe_load((ROOT / "deploy/compose.yaml").read_text())
    limits = deployment["x-machine"]["ulimits"]  # shared by all services
    limits["nproc"] = 4096  # Podman's default can exceed the hard limit
    for name, wanted in limits.items():  # root cannot raise its hard limits on every machine
        allowed = resource.getrlimit(getattr(resource, f"RLIMIT_{name.upper()}"))[1]
        limits[name] = wanted if allowed == resource.RLIM_INFINITY else min(wanted, allowed)
    (tmp_path / "compose.yaml").write_text(yaml.safe_dump(deployment))
    addresses = [f"--address=hsm-{index}" for index in range(3)]
    create = ["mhsm", "machines", "create", *addresses, "--attended", "--output-dir=/deploy/hsm"]
    (tmp_path / "officers").mkdir()
    for directory in (tmp_path, tmp_path / "officers"):
        shutil.chown(directory, 10001)
    engine.podman("run", "--rm", f"--volume={tmp_path}:/deploy", IMAGE, *create)
    project = ("--project-name=deploy", "--file", tmp_path / "compose.yaml")
    engine.compose(*project, "up", "--detach")
    deadline = time.monotonic() + COMMAND_SECONDS
    status = (*project, "run", "--rm", "-T", "operator", "mhsm", "status")
    while (shown := engine.compose(*status, check=False)).stdout.count("provisioned") < 3:
        assert time.monotonic() < deadline, shown.stdout + shown.stderr + engine.log("deploy_hsm-0_1")
    health = engine.run("podman", "exec", "deploy_hsm-0_1", *HEALTH, check=False)
    assert health.returncode == 1
    assert health.stdout.startswith("not ready: partition 0 is")
    assert engine.podman("exec", "deploy_hsm-0_1", "ls", "/data") == ""
    assert stop(engine, "deploy_hsm-0_1") == "0"


_TESTCONTAINERS = """
import subprocess, sys
from hsm_pool.testing.container import MhsmContainer

seed_file, java, java_source, *app = sys.argv[1:]
with MhsmContainer(seed_file=seed_file) as pool:
    subprocess.run(app, env={**pool.environment, "AZURE_KEYVAULT_URL": pool.vault_url("kv1")}, check=True)
    subprocess.run([java, java_source], env=pool.environment, check=True)
    print(pool.create_vault("kv2"))
    pool.mhsm("clock", "advance", "1d")
"""
_JAVA = """
class Ready {
    public static void main(String[] arguments) throws Exception {
        var url = java.net.URI.create("https://kv1.vault.azure.net/_mhsm/ready").toURL();
        System.out.println(new String(url.openStream().readAllBytes()));
    }
}
"""


@pytest.mark.needs("java")
def test_testcontainers_serves_python_and_java(engine: Engine, tmp_path: Path) -> None:
    (tmp_path / "Ready.java").write_text(_JAVA)
    java = (shutil.which("java"), tmp_path / "Ready.java")
    program = (sys.executable, "-c", _TESTCONTAINERS, EXAMPLE / "seed.yaml", *java, *APP)
    result = engine.run(*program, variables=TESTCONTAINERS_VARIABLES)
    assert result.stdout == 'hello, run 1\n{"ready":true}\nhttps://kv2.vault.azure.net\n'
    assert engine.podman("ps", "--all", "--quiet") == ""


def follow(engine: Engine, heading: str, directory: Path, then: str = "") -> str:
    """Run the commands of one section of container.md, followed by ``then``, and return their output."""
    page = (ROOT / "docs/guides/operating/container.md").read_text()
    steps = tutorials.steps(page.split(f"## {heading}\n")[1].split("\n## ")[0])
    script = "\n".join(
        [f"cd {directory}", 'docker() { podman "$@"; }', *(step.commands for step in steps), then]
    )
    variables = {"PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}", "AZURE_CLIENT_SECRET": SECRET}
    return engine.run(
        "bash", "-euo", "pipefail", "-c", script, variables=variables | TESTCONTAINERS_VARIABLES
    ).stdout


GRPC_RECIPE = "A gRPC client on the host"
GRPC_OPTIONS = (
    "--publish=127.0.0.1:8080:8080",
    "--publish=127.0.0.1::8451",
    f"--env=MHSM_CLIENT_SECRET={SECRET}",
)


def test_the_grpc_recipe_works_on_a_volume_of_release_1_0(engine: Engine, tmp_path: Path) -> None:
    try:
        tree = unpack(VERSION_1_0, tmp_path).tree
    except NoHistory as missing:
        pytest.skip(str(missing))
    engine.run("chmod", "-R", "a+rX", tree)
    start(engine, "--volume=mhsm:/data", f"--volume={tree}:/old:ro", "--env=PYTHONPATH=/old:/old/proto/gen")
    assert "grpc" not in engine.podman("exec", "mhsm", "cat", "/data/pool/cloud.json")
    engine.podman("exec", "mhsm", "mhsm", "key", "create", "signer", "--type=EC", "--curve=P-256")
    engine.podman("rm", "--force", "mhsm")
    start(engine, "--volume=mhsm:/data", *GRPC_OPTIONS)
    assert "signer" in engine.podman("exec", "mhsm", "mhsm", "key", "list")
    (tmp_path / "host").mkdir()
    assert re.fullmatch(r"[0-9a-f]{32}\n", follow(engine, GRPC_RECIPE, tmp_path / "host"))


def test_the_ceremony_recipe_recovers_a_key_in_a_second_container(engine: Engine, tmp_path: Path) -> None:
    follow(engine, "A ceremony with your own officers", tmp_path)
    await_health(engine, "recovered")
    assert "signer" in engine.podman("exec", "recovered", "mhsm", "key", "list")


def test_the_failover_recipe_passes(engine: Engine, tmp_path: Path) -> None:
    assert "1 passed" in follow(engine, "A test that kills a partition", tmp_path)


def test_the_default_grpc_port_yields_to_a_port_that_the_user_chose(engine: Engine) -> None:
    start(engine, "--env=MHSM_PORT=8451")
    assert "set MHSM_GRPC_PORT" in engine.log("mhsm")


@pytest.mark.needs("grpc")
def test_no_grpc_call_from_the_host_fails_while_each_partition_is_killed(
    engine: Engine, tmp_path: Path
) -> None:
    def all_serve() -> bool:
        status = engine.run("podman", "exec", "mhsm", "mhsm", "status", "--json", check=False).stdout
        return [row["state"] for row in json.loads(status)["partitions"]] == ["SERVING"] * 3

    languages = ["python", "go", "java"]
    examples = grpc_examples.build(tmp_path / "examples", languages)
    start(engine, *GRPC_OPTIONS)
    *_, target, token = follow(engine, GRPC_RECIPE, tmp_path, "echo $MHSM_GRPC_TARGET $MHSM_TOKEN").split()
    with grpc_examples.load(
        examples,
        languages,
        tmp_path / "certs",
        engine.prefix(examples),
        MHSM_GRPC_TARGET=target,
        MHSM_TOKEN=token,
    ) as (await_calls, _):
        for index, what in (("0", "node"), ("1", "partition"), ("2", "node")):
            until(all_serve, 120, "three serving partitions")
            engine.podman("exec", "mhsm", "mhsm", "kill", index, f"--what={what}")
            await_calls(f"the kill of {what} {index}")
