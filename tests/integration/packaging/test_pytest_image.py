"""The option mhsm_image on Podman, from a project with Python 3.10 that has pytest-mhsm but no simulator."""

from __future__ import annotations

import json
import signal
import subprocess
import zipfile

import pytest

from tests.support import light_plugin
from tests.support.kernel import needs_mounts
from tests.support.podman import running_engine
from tests.support.running_pool import ROOT, until

pytestmark = [
    pytest.mark.pool,
    pytest.mark.slow,
    pytest.mark.full,
    pytest.mark.needs("container", "old-project"),
    needs_mounts,
]

IMAGE = "mhsm-pool-simulator"
PYTEST = (ROOT / ".programs/old-project/bin/python", "-m", "pytest", "-q", "-p", "no:cacheprovider")
PATH = "/usr/sbin:/usr/bin:/sbin:/bin"
HOST_ADDRESS = "10.88.0.1"
"""The engine's end of Podman's default network."""
ENDLESS_TEST = """
import os, pathlib, signal

def test(key_vault):
    pathlib.Path("pid").write_text(str(os.getpid()))
    pathlib.Path("running").touch()
    signal.pause()
"""
CHANGES_THE_SEED = """
from azure.keyvault.secrets import SecretClient

def test(managed_hsm):
    secrets = SecretClient(managed_hsm.vault("kv1").url, managed_hsm.credential)
    assert secrets.get_secret("a").value == open("a.txt").read()
    secrets.set_secret("a", "changed")
"""
PROXY_TESTS = f"""
import pathlib, shlex

def test_an_allowed_host_and_a_rejected_one():
    with socket.create_server(("{HOST_ADDRESS}", 0)) as server:
        connection = http.client.HTTPConnection(urlsplit(os.environ["HTTPS_PROXY"]).netloc)
        connection.set_tunnel(*server.getsockname())
        connection.connect()
    connection.close()
    connection.set_tunnel("127.0.0.4", 443)
    with pytest.raises(OSError, match="403"):
        connection.connect()

def test_the_variables_name_local_files_and_ports():
    java = dict(option.split("=", 1) for option in shlex.split(os.environ["JAVA_TOOL_OPTIONS"]))
    assert java["-Dinherited"] == "1"
    assert int(java["-Dhttps.proxyPort"]) == urlsplit(os.environ["HTTPS_PROXY"]).port
    assert pathlib.Path(java["-Djavax.net.ssl.trustStore"]).is_file()
    assert pathlib.Path(os.environ["AZURE_CONFIG_DIR"], "azureProfile.json").is_file()
    assert pathlib.Path("own-ca.crt").read_text() in pathlib.Path(os.environ["SSL_CERT_FILE"]).read_text()
    assert SecretClient(VAULT, identity.WorkloadIdentityCredential()).get_secret("password")
"""
TEMPLATE = """
import { prefix } from 'names.bicep'
param greeting string
resource vault 'Microsoft.KeyVault/vaults@2023-07-01' = {
  name: '${prefix}1'
  location: resourceGroup().location
  properties: {
    tenantId: tenant().tenantId
    sku: {family: 'A', name: 'standard'}
    enableRbacAuthorization: true
  }
}
resource secret 'Microsoft.KeyVault/vaults/secrets@2023-07-01' = {
  parent: vault
  name: 'a'
  properties: {value: greeting}
}
"""


class Project:
    """A directory of tests on the engine's host."""

    def __init__(self, engine, directory, plugin):
        self.engine = engine
        self.directory = directory / "project"
        temporary = directory / "temporary files"
        temporary.mkdir()
        # Without a socket, a docker on the PATH fails, and the plugin must try podman.
        self.variables = {
            "PATH": PATH,
            "PYTHONPATH": str(plugin),
            "TMPDIR": str(temporary),
            "DOCKER_HOST": f"unix://{directory}/absent",
        }

    def write(self, files):
        for name, content in files.items():
            (self.directory / name).parent.mkdir(parents=True, exist_ok=True)
            (self.directory / name).write_text(content)

    def command(self, *options):
        variables = [f"{name}={value}" for name, value in self.variables.items()]
        return ["env", f"--chdir={self.directory}", *variables, *PYTEST, f"-omhsm_image={IMAGE}", *options]

    def run(self, *options, code=0):
        ended = self.engine.run(*self.command(*options), check=False)
        assert ended.returncode == code, ended.stdout + ended.stderr
        return ended.stderr + ended.stdout

    def kill_during_a_test(self, *, with_children=False):
        self.write({"test_endless.py": ENDLESS_TEST})
        run = self.engine.start(*self.command("test_endless.py"))
        started = (self.directory / "running").exists
        until(lambda: started() or run.poll() is not None, 200, "the start of the test")
        published = self.engine.docker("port", "--all").splitlines()
        victims = (self.directory / "pid").read_text()
        if with_children:
            victims = self.engine.run("cat", f"/proc/{victims}/task/{victims}/children").stdout + victims
        self.engine.run("sh", "-c", f"kill -9 {victims}")
        assert run.wait(60) == -signal.SIGKILL
        assert {line.split()[-1].partition(":")[0] for line in published if "->" in line} == {"127.0.0.1"}

    def containers(self):
        return self.engine.docker("ps", "--all", "--quiet").split()


@pytest.fixture(scope="module")
def engine():
    with running_engine({IMAGE: (ROOT / "deploy/Dockerfile", ROOT)}) as engine:
        yield engine


@pytest.fixture(scope="module")
def plugin(tmp_path_factory):
    directory = tmp_path_factory.mktemp("plugin")
    with zipfile.ZipFile(light_plugin.build_wheel(directory)) as wheel:
        wheel.extractall(directory)
    return directory


@pytest.fixture
def project(engine, tmp_path, plugin):
    yield Project(engine, tmp_path, plugin)
    engine.remove_all()


def test_the_suite_of_the_full_plugin_passes(project):
    light_plugin.copy_suite(project.directory)
    light_plugin.check_passed_with_one_finding(project.run("-k", "not grpc and not commands"))
    assert project.containers() == []


@pytest.mark.parametrize(
    "processes", [0, pytest.param(2, marks=[pytest.mark.pool(count=3), pytest.mark.soak])]
)
def test_production_urls_and_the_access_report(project, processes):
    """test_pytest_mhsm.py runs this suite under xdist, without a container."""
    project.write(
        {
            "test_app.py": (ROOT / "tests/support/proxy_suite.py").read_text() + PROXY_TESTS,
            "settings.py": light_plugin.SETTINGS,
            "seed.yaml": "vaults: {kv1: {secrets: {password: hunter2}}}",
            "pytest.ini": "[pytest]\nmhsm_proxy = true\nmhsm_seed_files = seed.yaml",
        }
    )
    create_ca = "openssl req -x509 -newkey ed25519 -nodes -subj /CN=own -keyout own-ca.key -out own-ca.crt"
    subprocess.run(create_ca.split(), cwd=project.directory, check=True)
    project.variables["JAVA_TOOL_OPTIONS"] = "-Dinherited=1"
    project.variables["SSL_CERT_FILE"] = str(project.directory / "own-ca.crt")
    options = (
        f"--numprocesses={processes}",
        f"--mhsm-allow-host={HOST_ADDRESS}",
        "--mhsm-access-output=access.json",
    )
    output = project.run(*options, "-rP", "-k", "not only_allowed_hosts")
    assert "12 passed" in output
    assert "add --mhsm-allow-host 127.0.0.4" in output
    principals = json.loads((project.directory / "access.json").read_text())["principals"]
    names = {resource["name"] for principal in principals for resource in principal["resources"]}
    assert {"kv1", "key-vault-fixture"} <= names
    assert project.containers() == []


@pytest.mark.pool(count=2)
def test_a_client_reaches_each_region(project):
    project.write(
        {
            "test_regions.py": (ROOT / "tests/support/regions_suite.py").read_text(),
            "seed.yaml": "extended_region: uksouth",
            "pytest.ini": "[pytest]\nmhsm_seed_files = seed.yaml",
        }
    )
    project.run("-k", "after_the_lag")


@pytest.mark.needs("bicep")
def test_a_seed_uses_the_bicep_and_the_variables_of_the_host(project):
    deployment = "{template: ../infra/main.bicep, parameters_file: ../infra/main.json, azd: true}"
    project.write(
        {
            "seeds/seed.yaml": f"deployments: [{deployment}]",
            "infra/main.bicep": TEMPLATE,
            "infra/names.bicep": "@export()\nvar prefix = 'kv'",
            "infra/main.json": '{"parameters": {"greeting": {"value": "${GREETING}"}}}',
            "a.txt": "hello",
            "pytest.ini": "[pytest]\nmhsm_seed_files = seeds/seed.yaml",
            "test_app.py": CHANGES_THE_SEED,
        }
    )
    assert "bicep is not on the PATH" in project.run(code=1)
    project.variables |= {"PATH": f"{ROOT}/.programs/bicep/bin:{PATH}", "GREETING": "hello"}
    project.run("--disable-socket", "--allow-hosts=127.0.0.1")


@pytest.mark.parametrize("with_children", [False, True], ids=["pytest", "pytest and podman"])
def test_no_container_remains_after_pytest_was_killed(project, with_children):
    project.kill_during_a_test(with_children=with_children)
    until(lambda: not project.containers(), 60, "the removal of the container")


@pytest.mark.pool(count=2)
def test_a_reusable_pool_outlives_a_killed_run_and_its_container_ends_with_it(project):
    project.write({"pytest.ini": "[pytest]\nmhsm_reuse = true\nmhsm_seed_files = seed.yaml"})
    seed = "vaults: {kv1: {secrets: {a: {file: a.txt}}}}"
    project.write({"seed.yaml": seed, "a.txt": "first", "test_app.py": CHANGES_THE_SEED})
    project.kill_during_a_test()
    (container,) = project.containers()
    for _ in range(2):
        assert "mhsm: reused a pool" in project.run("test_app.py")
    project.write({"a.txt": "second"})
    assert "mhsm: started a new pool" in project.run("test_app.py")
    stop = 'for pool in /tmp/mhsm-reuse-*/*/pool; do mhsm down --data-dir "$pool"; done'
    project.engine.docker("exec", container, "sh", "-c", stop)
    until(lambda: not project.containers(), 90, "the removal of the container")


@pytest.mark.parametrize(
    ("option", "variables", "message"),
    [
        ("-q", {"PATH": "/absent"}, "apt install podman"),
        ("-q", {"CONTAINER_HOST": "unix:///absent"}, "podman machine start"),
        (
            "-omhsm_image=absent",
            {},
            'not have the image. Run "podman build --file deploy/Dockerfile --tag absent',
        ),
        ("-omhsm_image=debian:trixie-slim", {}, 'too old or too new for this plugin. Run "podman build'),
        ("--mhsm-allow-host=localhost:5432", {}, "would be the container itself"),
    ],
    ids=["no engine", "stopped engine", "no image", "old image", "loopback host"],
)
def test_an_error_gives_the_remedy(project, option, variables, message):
    project.write({"test_app.py": "def test(key_vault): pass"})
    project.variables |= variables
    output = project.run(option, "-Werror", code=1)
    assert message in output
    assert "Traceback" not in output
    assert project.containers() == []
