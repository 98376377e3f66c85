"""The container image on Docker and Podman: its guide, both Compose files and MhsmContainer."""

from __future__ import annotations

import json
import os
import random
import re
import resource
import secrets
import shutil
import sys
from collections.abc import Iterator
from functools import partial
from pathlib import Path

import pytest
import yaml

from tests.support import azure_stand_in, docker, grpc_examples, guard_matrix, podman, tutorials
from tests.support.azure_programs import documented_program
from tests.support.container_engine import Engine
from tests.support.kernel import needs_mounts
from tests.support.running_pool import ROOT, until
from tests.upgrade.released import VERSION_1_0, NoHistory, unpack

pytestmark = [
    pytest.mark.pool,
    pytest.mark.slow,
    pytest.mark.full,
    pytest.mark.needs("docker", "python-sdk"),
    needs_mounts,
]

IMAGE = "mhsm-pool-simulator"
GUIDE = "docs/guides/operating/container.md"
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


only_docker = pytest.mark.parametrize("shared_engine", ["docker"], indirect=True)


@pytest.fixture(scope="module", params=["docker", "podman"])
def shared_engine(request: pytest.FixtureRequest) -> Iterator[Engine]:
    images = {IMAGE: (ROOT / "deploy/Dockerfile", ROOT)}
    if request.param == "podman":  # Docker's Compose builds the application itself
        images["container_app"] = (EXAMPLE / "Dockerfile", EXAMPLE)
    with {"docker": docker, "podman": podman}[request.param].running_engine(images) as engine:
        yield engine


@pytest.fixture
def engine(shared_engine: Engine) -> Iterator[Engine]:
    yield shared_engine
    shared_engine.remove_all()


def start(engine: Engine, *options: str) -> None:
    engine.docker("run", "--detach", "--name=mhsm", *options, IMAGE)
    engine.await_health("mhsm")


def stop(engine: Engine, container: str) -> str:
    """Return the exit code, which is 137 if the container needed SIGKILL."""
    engine.docker("stop", "--time=40", container)
    return engine.docker("inspect", "--format={{.State.ExitCode}}", container)


@pytest.mark.sampled
def test_the_image_needs_no_variables_or_capabilities(engine: Engine) -> None:
    start(engine, "--cap-drop=all", "--publish=127.0.0.1:18443:8443")
    users = engine.docker("exec", "mhsm", "sh", "-c", "grep -hs ^Uid: /proc/[0-9]*/status || true")
    assert set(users.split()) == {"Uid:", "10001"}
    network = engine.docker("inspect", "--format={{.NetworkSettings.SandboxKey}}", "mhsm")
    listening = engine.run("nsenter", f"--net={network}", "ss", "-ltnH").stdout.splitlines()
    public = {line.split()[3] for line in listening if "127.0.0.1" not in line}
    assert public == {"0.0.0.0:8080", "0.0.0.0:8443", "0.0.0.0:8451"}
    assert engine.run("curl", "--insecure", "https://127.0.0.1:18443/_mhsm/ready").stdout == '{"ready":true}'
    printed = json.loads(engine.docker("exec", "mhsm", "mhsm", "env", "--proxy", "--json"))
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
    assert "https://kv1.vault.azure.net" in engine.docker("exec", "mhsm", "mhsm", "vault", "create", "kv1")
    engine.docker("cp", EXAMPLE / "seed.yaml", "mhsm:/tmp/seed.yaml")
    engine.docker("exec", "mhsm", "mhsm", "apply", "/tmp/seed.yaml")  # noqa: S108
    engine.docker("cp", "mhsm:/certs/mhsm-ca-bundle.crt", tmp_path)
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
    engine.docker("cp", "mhsm:/data/pool/pki/cloud-ca.crt", ca_file)
    assert "Name Constraints: critical" in engine.run("openssl", "x509", "-text", "-in", ca_file).stdout
    engine.docker("kill", "mhsm")
    engine.docker("rm", "--force", "mhsm")
    start(engine, *options)
    only_this_ca = client | {"REQUESTS_CA_BUNDLE": str(ca_file)}
    assert engine.run(*APP, variables=only_this_ca).stdout == "hello, run 3\n"


@pytest.mark.sampled("shared_engine", "option")
@pytest.mark.parametrize(
    ("option", "cause"),
    [("--env=MHSM_CLIENT_SECRET=short", "MHSM_CLIENT_SECRET"), ("--volume=/dev/null:/usr/bin/etcd", "etcd")],
    ids=["invalid-variable", "no-etcd"],
)
def test_a_failed_start_is_reported_in_a_few_lines(engine: Engine, option: str, cause: str) -> None:
    result = engine.run("docker", "run", option, IMAGE, check=False)
    assert result.returncode
    assert cause in result.stderr
    assert "Traceback" not in result.stderr
    assert len(result.stderr.splitlines()) <= 6, result.stderr


@pytest.mark.sampled("shared_engine", "user")
@pytest.mark.parametrize("user", ["0", "1234"])
def test_a_program_in_the_container_cannot_reach_azure(engine: Engine, tmp_path: Path, user: str) -> None:
    """The stand-in for Azure is on the engine's host."""
    engine.run("ip", "address", "replace", "192.0.2.7/32", "dev", "lo")
    log = tmp_path / "received"
    server = engine.run("sh", "-c", '"$@" >/dev/null 2>&1 & echo $!', "sh", *azure_stand_in.command(log))
    leak = (
        "for url in https://kv1.vault.azure.net http://kv1.vault.azure.net; do python -c "
        "'import sys, urllib.request as r; r.build_opener(r.ProxyHandler({})).open(sys.argv[1])' $url; done"
    )
    run = (
        "docker",
        "run",
        f"--user={user}",
        "--add-host=kv1.vault.azure.net:192.0.2.7",
        IMAGE,
        "mhsm",
        "run",
    )
    try:
        guarded = engine.run(*run, "--temporary", "sh", "-c", leak, check=False)
        assert "mhsm: blocked a connection to 192.0.2.7:443 (kv1.vault.azure.net)" in guarded.stderr
        assert not log.exists()
        engine.run(*run, "--temporary", "--no-isolate", "sh", "-c", leak)
        assert log.read_text().split() == ["192.0.2.7:443", "192.0.2.7:80"]
    finally:
        engine.run("sh", "-c", f"kill {server.stdout}")


@pytest.mark.needs("go")
@pytest.mark.sampled("shared_engine", "user")
@pytest.mark.parametrize("user", ["0", "1234"])
def test_the_guard_decides_by_address_in_the_container(
    engine: Engine, tmp_path: Path, seed: int, user: str
) -> None:
    """The image has Python, and runs a static Go program. The stand-in is on the engine's host."""
    for address in guard_matrix.OUTSIDE.values():
        engine.run("ip", "address", "replace", f"{address}/32", "dev", "lo")
    files = shutil.copytree(guard_matrix.DIRECTORY, tmp_path / "matrix")
    guard_matrix.build_go_client(files)
    log = tmp_path / "received"
    log.touch()
    server = engine.run("sh", "-c", '"$@" >/dev/null 2>&1 & echo $!', "sh", *azure_stand_in.command(log))
    hosts = {azure_stand_in.DATABASE: azure_stand_in.DATABASE_ADDRESS, azure_stand_in.OWN_NAME: "127.0.0.1"}
    options = [f"--add-host={name}:{address}" for name, address in hosts.items()]
    options += ["--sysctl=net.ipv4.ip_unprivileged_port_start=0", f"--volume={files}:/matrix:ro"]
    start(engine, f"--user={user}", *options)
    own = [host for host in guard_matrix.OWN if host != "192.0.2.1"]
    requests = guard_matrix.cases(("python", "go"), own, guard_matrix.OUTSIDE, [80, 443, 8001])
    try:
        guard_matrix.check(
            partial(engine.run, "docker", "exec", "--workdir=/matrix", "mhsm", "python", "/matrix/driver.py"),
            lambda: set(log.read_text().split()),
            guard_matrix.commands("python", Path("/matrix")),
            requests,
            random.Random(seed),
        )
    finally:
        engine.run("sh", "-c", f"kill {server.stdout}")


@pytest.mark.sampled
def test_the_compose_example_runs_and_keeps_its_data(engine: Engine) -> None:
    def compose(*arguments: str) -> str:
        command = ("--file", EXAMPLE / "compose.yaml", *arguments)
        return (
            engine.compose(*command, variables={"MHSM_CLIENT_SECRET": SECRET})
            .stdout.strip()
            .rpartition("\n")[2]
        )

    with engine.health_checks():
        assert compose("run", "--rm", "-T", "app") == "hello, run 1"
        compose("down")
        assert compose("run", "--rm", "-T", "app") == "hello, run 2"


_LOAD = """
import os, pathlib, time, uuid
from hsm_pool.client.pool import Pool

directory = os.environ["MHSM_DATA_DIR"]
with Pool.connect(directory, timeout_seconds=60) as pool, open("created", "w", 1) as created:
    names = []
    while not pathlib.Path("stop").exists():
        names.append(pool.create_key(f"k-{uuid.uuid4()}", key_type="EC", curve="P-256").name)
        print(names[-1], file=created)
        for name in names[-20:]:
            pool.sign(name, "ES256", bytes(32))
        time.sleep(0.2)  # stays below the pool's limit of keys
for index in range(3):
    with Pool.connect(directory, partition=index, timeout_seconds=60) as pool:
        for name in names:
            pool.sign(name, "ES256", bytes(32))
print(len(names))
"""


@pytest.mark.timeout(1800)
@only_docker
def test_three_containers_lose_no_key_in_a_patch_a_kill_and_a_network_cut(
    engine: Engine, tmp_path: Path
) -> None:
    """Follows deploy/README.md as a user other than root, with a client that may not fail."""
    deployment = yaml.safe_load((ROOT / "deploy/compose.yaml").read_text())
    limits = deployment["x-machine"]["ulimits"]  # shared by all services
    for name, wanted in limits.items():  # root cannot raise its hard limits on every machine
        allowed = resource.getrlimit(getattr(resource, f"RLIMIT_{name.upper()}"))[1]
        limits[name] = wanted if allowed == resource.RLIM_INFINITY else min(wanted, allowed)
    # Three self-tests share the cores with another pool, and have exceeded the default limit on a busy host.
    deployment["x-machine"]["environment"]["MHSM_START_TIMEOUT"] = "300"
    (tmp_path / "compose.yaml").write_text(yaml.safe_dump(deployment))
    shutil.chown(tmp_path, 1234)
    section = tutorials.section((ROOT / "deploy/README.md").read_text(), "Compose")
    _build, create, activate, patch = (step.commands for step in tutorials.steps(section))
    as_user = 'id() { echo 1234; }; mkdir() { install -d -o 1234 "$@"; }; export MHSM_USER=1234'
    operator = re.search(r"(?m)^operator\(\).*", create)[0]

    def run(commands: str) -> str:
        script = f"cd {tmp_path}\n{as_user}\n{operator}\n{commands}"
        variables = {"COMPOSE_PROJECT_NAME": "deploy"}
        return engine.run("bash", "-ec", script, variables=variables, seconds=600).stdout

    def await_progress(containers: int) -> None:
        def serving() -> int:
            rows = json.loads(run("docker exec load mhsm status --json || true"))["partitions"]
            return sum(row["state"] == "SERVING" for row in rows)

        until(lambda: serving() == containers, 180, f"{containers} serving partitions")
        size = created.stat().st_size
        until(lambda: created.stat().st_size > size + 500, 120, "new keys")

    run(create)
    assert engine.run("docker", "exec", "deploy-hsm-0-1", *HEALTH, check=False).stdout.startswith("not ready")
    run(activate)
    (tmp_path / "work/load.py").write_text(_LOAD)
    created = tmp_path / "work/created"
    run("docker compose run --detach --name load operator python load.py")
    until(created.exists, 60, "the start of the load")
    assert "all partitions run version 1" in run(patch)
    assert "sent KILL" in run("docker compose exec -T hsm-2 mhsm kill 2")
    await_progress(3)
    for fault, remedy in (
        ("kill deploy-hsm-0-1", "start deploy-hsm-0-1"),
        (
            "network disconnect deploy_default deploy-hsm-1-1",
            "network connect --alias hsm-1 deploy_default deploy-hsm-1-1",
        ),
    ):
        run(f"docker {fault}")
        await_progress(2)
        run(f"docker {remedy}")
        await_progress(3)
    (tmp_path / "work/stop").touch()
    assert engine.docker("wait", "load") == "0", engine.log("load")
    assert int(engine.docker("logs", "load")) == len(created.read_text().splitlines())
    assert engine.docker("exec", "deploy-hsm-0-1", "ls", "/data") == ""
    assert stop(engine, "deploy-hsm-0-1") == "0"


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
@pytest.mark.sampled
def test_testcontainers_serves_python_and_java(engine: Engine, tmp_path: Path) -> None:
    (tmp_path / "Ready.java").write_text(_JAVA)
    java = (shutil.which("java"), tmp_path / "Ready.java")
    program = (sys.executable, "-c", _TESTCONTAINERS, EXAMPLE / "seed.yaml", *java, *APP)
    result = engine.run(*program, variables=TESTCONTAINERS_VARIABLES)
    assert result.stdout == 'hello, run 1\n{"ready":true}\nhttps://kv2.vault.azure.net\n'
    assert engine.docker("ps", "--all", "--quiet") == ""


def follow(engine: Engine, heading: str, directory: Path, then: str = "", first: str = "") -> str:
    """Run one section of container.md between ``first`` and ``then``, and return its output."""
    page = (ROOT / GUIDE).read_text()
    steps = tutorials.steps(page.split(f"## {heading}\n")[1].split("\n## ")[0])
    script = "\n".join([f"cd {directory}", first, *(step.commands for step in steps), then])
    variables = {"PATH": host_path(engine), "AZURE_CLIENT_SECRET": SECRET, **TESTCONTAINERS_VARIABLES}
    return engine.run("bash", "-euo", "pipefail", "-c", script, variables=variables, seconds=900).stdout


def host_path(engine: Engine) -> str:
    return f"{Path(sys.executable).parent}:{engine.variables['PATH']}:{os.environ['PATH']}"


def follow_exactly(engine: Engine, page: str, heading: str, directory: Path) -> list[str]:
    """Run a section as it is printed, compare its output, and return that of each step."""
    section = tutorials.section((ROOT / page).read_text(), heading)
    variables = {**engine.variables, "PATH": host_path(engine)}
    return tutorials.follow(section, engine.prefix(directory), variables, directory, seconds=1500)


@only_docker
@pytest.mark.timeout(1800)
def test_the_tour_works_as_printed(engine: Engine, tmp_path: Path) -> None:
    for name, heading in (("app.py", "Run an Azure program"), ("sign.py", "Call the partitions over gRPC")):
        (tmp_path / name).write_text(documented_program("../README.md", f"## {heading}"))
    follow_exactly(engine, GUIDE, "The README's tour", tmp_path)
    assert "3 failed" in (tmp_path / "chaos-sweep/report.html").read_text()


@only_docker
@pytest.mark.needs("examples/go")
@pytest.mark.timeout(1800)
def test_the_chaos_recipes_write_their_reports_to_the_host(engine: Engine, tmp_path: Path) -> None:
    shutil.copytree(ROOT / "examples/go", tmp_path, dirs_exist_ok=True)
    (tmp_path / "app.py").write_text(documented_program("guides/testing/sweep.md", "## An example"))
    (tmp_path / "requirements.txt").write_text("azure-identity\nazure-keyvault-keys\n")
    (tmp_path / "seed.yaml").write_text("vaults: {contoso-vault: {}}\n")
    engine.run("chown", "-R", "1234", tmp_path)
    # The test's user is root, so pretend to be another.
    prefix = f'id() {{ echo 1234; }}; go() {{ HOME={Path.home()} {ROOT}/scripts/offline go "$@"; }}'
    follow(engine, "Chaos tests of your program", tmp_path, first=prefix)
    for directory in ("chaos-sweep", "chaos-sweep-2"):
        report = tmp_path / directory / "report.json"
        assert json.loads(report.read_text())["verdict"] == "valid"
        assert report.stat().st_uid == 1234


@only_docker
def test_the_compose_example_sends_nothing_to_a_company_proxy(engine: Engine, tmp_path: Path) -> None:
    """Docker gives each container the client's proxy settings, in both spellings."""
    proxy = f"http://{docker.HOST_ADDRESS}:3128"
    settings = {"httpProxy": proxy, "httpsProxy": proxy, "noProxy": f".azure.net,{docker.HOST_ADDRESS}"}
    (tmp_path / "config.json").write_text(json.dumps({"proxies": {"default": settings}}))
    (tmp_path / "cli-plugins").symlink_to(Path(engine.variables["DOCKER_CONFIG"], "cli-plugins"))
    log = tmp_path / "proxy.log"
    mock = f"exec python3 -u -m http.server --bind {docker.HOST_ADDRESS} 3128 >{log} 2>&1"
    mock_id = engine.run("sh", "-c", f"cd {tmp_path}; ({mock}) & echo $!").stdout.strip()
    variables = {"MHSM_CLIENT_SECRET": SECRET, "DOCKER_CONFIG": str(tmp_path)}
    run = ("--file", EXAMPLE / "compose.yaml", "run", "--rm", "-T")
    try:
        assert engine.compose(*run, "app", variables=variables).stdout.endswith("hello, run 1\n")
        assert "CONNECT" not in log.read_text()
        control = (f"--env=https_proxy={proxy}", "app", "timeout", "10", "python", "/app.py")
        assert engine.compose(*run, *control, variables=variables, check=False).returncode
        assert "CONNECT kv1.vault.azure.net" in log.read_text()
    finally:
        engine.run("sh", "-c", f"kill {mock_id}")


@only_docker
def test_another_container_on_the_same_volume_signals_nothing(engine: Engine) -> None:
    start(engine, "--volume=mhsm:/data", "--hostname=first")
    script = """
        for _ in $(seq 200); do sleep 600 & done
        mhsm down; mhsm kill 1; mhsm chaos --data-dir /data/pool; python -m hsm_pool.cli.container
        jobs -r | wc -l
    """
    second = engine.run("docker", "run", "--volume=mhsm:/data", IMAGE, "bash", "-c", script)
    assert second.stdout.split()[-1] == "200"
    assert second.stderr.count("with the host name first") == 4, second.stderr
    assert "sent KILL" in engine.docker("exec", "--user=0", "mhsm", "mhsm", "kill", "1")


@only_docker
def test_any_user_can_run_it_on_a_read_only_file_system(engine: Engine) -> None:
    writable = ("--volume=/data", "--volume=/certs", "--volume=/home/mhsm", "--tmpfs=/tmp")
    start(engine, "--user=1234", "--read-only", *writable)
    engine.docker("exec", "mhsm", "mhsm", "officers", "create", "--output-dir", "officers")
    engine.docker("exec", "mhsm", "mhsm", "firmware", "release")


@only_docker
def test_a_start_that_runs_out_of_threads_says_so(engine: Engine) -> None:
    result = engine.run(
        "docker", "run", "--pids-limit=100", "--env=MHSM_START_TIMEOUT=20", IMAGE, check=False
    )
    assert result.returncode
    assert "the pool ran out of threads: its cgroup allows 100" in result.stderr


GRPC_RECIPE = "A gRPC client on the host"
GRPC_OPTIONS = (
    "--publish=127.0.0.1:8080:8080",
    "--publish=127.0.0.1::8451",
    f"--env=MHSM_CLIENT_SECRET={SECRET}",
)


@pytest.mark.sampled
def test_the_grpc_recipe_works_on_a_volume_of_release_1_0(engine: Engine, tmp_path: Path) -> None:
    try:
        tree = unpack(VERSION_1_0, tmp_path).tree
    except NoHistory as missing:
        pytest.skip(str(missing))
    engine.run("chmod", "-R", "a+rX", tree)
    start(engine, "--volume=mhsm:/data", f"--volume={tree}:/old:ro", "--env=PYTHONPATH=/old:/old/proto/gen")
    assert "grpc" not in engine.docker("exec", "mhsm", "cat", "/data/pool/cloud.json")
    engine.docker("exec", "mhsm", "mhsm", "key", "create", "signer", "--type=EC", "--curve=P-256")
    engine.docker("rm", "--force", "mhsm")
    start(engine, "--volume=mhsm:/data", *GRPC_OPTIONS)
    assert "signer" in engine.docker("exec", "mhsm", "mhsm", "key", "list")
    (tmp_path / "host").mkdir()
    assert re.fullmatch(r"[0-9a-f]{32}\n", follow(engine, GRPC_RECIPE, tmp_path / "host"))


@pytest.mark.sampled
def test_the_ceremony_recipe_recovers_a_key_in_a_second_container(engine: Engine, tmp_path: Path) -> None:
    follow(engine, "A ceremony with your own officers", tmp_path)
    engine.await_health("recovered")
    assert "signer" in engine.docker("exec", "recovered", "mhsm", "key", "list")


@pytest.mark.sampled
def test_the_failover_recipe_passes(engine: Engine, tmp_path: Path) -> None:
    assert "1 passed" in follow(engine, "A test that kills a partition", tmp_path)


@pytest.mark.sampled
def test_the_default_grpc_port_yields_to_a_port_that_the_user_chose(engine: Engine) -> None:
    start(engine, "--env=MHSM_PORT=8451")
    assert "set MHSM_GRPC_PORT" in engine.log("mhsm")


@pytest.mark.needs("grpc")
@pytest.mark.sampled
def test_no_grpc_call_from_the_host_fails_while_each_partition_is_killed(
    engine: Engine, tmp_path: Path
) -> None:
    def all_serve() -> bool:
        status = engine.run("docker", "exec", "mhsm", "mhsm", "status", "--json", check=False).stdout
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
            engine.docker("exec", "mhsm", "mhsm", "kill", index, f"--what={what}")
            await_calls(f"the kill of {what} {index}")
