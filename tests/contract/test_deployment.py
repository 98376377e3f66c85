"""The files in deploy/ are valid for systemd, Compose and Kubernetes."""

from __future__ import annotations

import re
import shutil
import subprocess
from pathlib import Path

import kubernetes_validate
import pytest
import yaml

from hsm_pool.cli import container
from hsm_pool.node import readiness
from hsm_pool.node.provisioning.machines import Machines
from tests.support.running_pool import ROOT

pytestmark = pytest.mark.needs("test")

DEPLOY = ROOT / "deploy"


def checked(*command: str, cwd: Path) -> str:
    """Run a validator and return its output, which is empty for a valid file."""
    if shutil.which(command[0]) is None:
        pytest.skip(f"{command[0]} is not installed (scripts/setup test brings it where it may)")
    done = subprocess.run(command, cwd=cwd, capture_output=True, text=True, timeout=250, check=False)
    return done.stdout + done.stderr


def test_the_systemd_unit_is_valid(tmp_path: Path) -> None:
    """The verifier also checks that the program exists, so its path is pointed at this checkout."""
    unit = (DEPLOY / "mhsm.service").read_text()
    assert "ExecStart=/opt/mhsm/.venv/bin/python" in unit
    (tmp_path / "mhsm.service").write_text(unit.replace("/opt/mhsm/", f"{ROOT}/"))
    output = checked("systemd-analyze", "verify", "--man=no", "./mhsm.service", cwd=tmp_path)
    assert "mhsm.service" not in output, output  # it may complain of the machine's own units


def test_the_compose_file_is_valid() -> None:
    assert checked("docker-compose", "--file", "compose.yaml", "config", "--quiet", cwd=DEPLOY) == ""


def test_the_container_example_is_valid(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("MHSM_CLIENT_SECRET", "0123456789abcdef")
    example = ROOT / "examples" / "container"
    assert checked("docker-compose", "--file", "compose.yaml", "config", "--quiet", cwd=example) == ""


def test_deployments_mount_their_directory_where_the_image_looks_for_it() -> None:
    """Otherwise each container would create a pool of its own."""
    services = yaml.safe_load((DEPLOY / "compose.yaml").read_text())["services"]
    for index in range(3):
        assert services[f"hsm-{index}"]["volumes"][0] == f"./hsm/machine-{index}:{container.DEPLOYED}"
        assert services[f"hsm-{index}"]["environment"]["MHSM_DATA_DIR"] == str(container.DEPLOYED)
    assert f"mountPath: {container.DEPLOYED.parent}}}" in (DEPLOY / "kubernetes.yaml").read_text()


def test_each_recipe_that_sets_the_proxy_overrides_all_four_variables() -> None:
    """An inherited value of any of them could send the program's requests to Azure."""
    files = [
        ROOT / "README.md",
        *ROOT.glob("docs/**/*.md"),
        *ROOT.glob("deploy/*.*"),
        *ROOT.glob("examples/*/*.yaml"),
    ]
    recipes = [
        recipe
        for file in (*files, ROOT / "hsm_pool/cli/pool/up/up_report.py")
        for recipe in file.read_text().split("```")
        if re.search(r"(?i)\bhttps_proxy(=|: )", recipe)
    ]
    assert len(recipes) >= 4
    for recipe in recipes:
        names = set(re.findall(r"(?i)\b(https_proxy|no_proxy)(?:=|: )", recipe))
        assert names == {"HTTPS_PROXY", "https_proxy", "NO_PROXY", "no_proxy"}, recipe


def test_every_kubernetes_object_is_valid() -> None:
    """Strict validation rejects a misspelled field, which the API server would only warn about."""
    objects = list(yaml.safe_load_all((DEPLOY / "kubernetes.yaml").read_text()))
    assert [found["kind"] for found in objects].count("StatefulSet") == 1
    for found in objects:
        kubernetes_validate.validate(found, "1.30", strict=True)


def test_kubernetes_uses_a_local_image_and_probes_partition_readiness() -> None:
    """Kubernetes always pulls an image without a tag. A locked partition stays reachable by name."""
    objects = list(yaml.safe_load_all((DEPLOY / "kubernetes.yaml").read_text()))
    (pod,) = (found["spec"]["template"]["spec"] for found in objects if found["kind"] == "StatefulSet")
    for entry in (*pod["initContainers"], *pod["containers"]):
        assert entry["image"].partition(":")[2] not in {"", "latest"}
        assert entry["imagePullPolicy"] == "IfNotPresent"
    (machine,) = pod["containers"]
    assert machine["readinessProbe"]["exec"]["command"][:4] == ["python", "-P", "-m", readiness.__name__]
    assert "livenessProbe" not in machine
    services = {found["metadata"]["name"]: found["spec"] for found in objects if found["kind"] == "Service"}
    assert services["hsm"]["publishNotReadyAddresses"]
    assert not services["hsm-clients"].get("publishNotReadyAddresses")


def test_a_released_stateful_set_can_be_updated() -> None:
    """The API server rejects a change to any of these fields."""
    objects = yaml.safe_load_all((DEPLOY / "kubernetes.yaml").read_text())
    (spec,) = (found["spec"] for found in objects if found["kind"] == "StatefulSet")
    claim = {"accessModes": ["ReadWriteOncePod"], "resources": {"requests": {"storage": "8Gi"}}}
    assert spec["volumeClaimTemplates"] == [{"metadata": {"name": "data"}, "spec": claim}]
    assert spec["selector"] == {"matchLabels": {"app": "hsm"}}
    assert (spec["serviceName"], spec["podManagementPolicy"]) == ("hsm", "Parallel")


def test_the_kind_cluster_has_a_worker_for_each_pod() -> None:
    """The pods must be on different nodes, and the control plane of a multi-node cluster runs none."""
    nodes = yaml.safe_load((DEPLOY / "kind.yaml").read_text())["nodes"]
    assert [node["role"] for node in nodes] == ["control-plane", *["worker"] * 3]


def test_the_image_installs_only_pinned_python_packages() -> None:
    """With build isolation, pip would download the newest build backend without checking a hash."""
    installs = [line for line in (DEPLOY / "Dockerfile").read_text().splitlines() if "pip install" in line]
    assert installs
    for line in installs:
        assert "--require-hashes" in line or {"--no-deps", "--no-build-isolation"} <= set(line.split())


def test_the_actions_example_can_pull_a_private_image() -> None:
    workflow = yaml.safe_load((ROOT / "examples/container/github-actions.yaml").read_text())
    assert workflow["permissions"]["packages"] == "read"
    assert workflow["jobs"]["test"]["services"]["mhsm"]["credentials"].keys() == {"username", "password"}


def test_kubernetes_ports_match_the_default_machine_ports() -> None:
    ports = Machines(("a", "b", "c")).ports(0)
    text = (DEPLOY / "kubernetes.yaml").read_text()
    assert f"{{name: grpc, port: {ports.client}}}" in text
    assert f"{{name: rest, port: {ports.rest}}}" in text
    assert f"{{name: sign-in, port: {Machines(('a', 'b', 'c')).cloud_port}}}" in text
