"""Updates deploy/kubernetes.yaml on a real API server and controllers. The test acts as the kubelet."""

from __future__ import annotations

import json
import secrets
import subprocess
from contextlib import ExitStack

import pytest
import yaml

from hsm_pool.node.etcd import etcd_binary
from tests.support.reserved_ports import reserved_ports
from tests.support.running_pool import ROOT, until

pytestmark = [pytest.mark.full, pytest.mark.slow, pytest.mark.needs("kubernetes")]

PROGRAMS = ROOT / ".programs/kubernetes/bin"


class Cluster:
    def __init__(self, directory):
        self._directory = directory

    def kubectl(self, line, text="", *, check=True):
        command = [PROGRAMS / "kubectl", "--kubeconfig=config", "--cache-dir=cache", *line.split()]
        done = subprocess.run(
            command, input=text, cwd=self._directory, capture_output=True, text=True, check=False
        )
        assert not (check and done.returncode), done.stderr
        return done

    def get(self, what):
        return json.loads(self.kubectl(f"get {what} --output json").stdout)

    def tags(self):
        return [pod["spec"]["containers"][0]["image"].partition(":")[2] for pod in self.get("pods")["items"]]

    def report_ready(self, *indexes):
        for index in range(3):
            condition = {
                "type": "Ready",
                "status": str(index in indexes),
                "lastTransitionTime": "2020-01-01T00:00:00Z",
            }
            patch = json.dumps({"status": {"phase": "Running", "conditions": [condition]}})
            self.kubectl(f"patch pod hsm-{index} --subresource status --patch-file /dev/stdin", patch)
        until(lambda: self.get("pdb hsm")["status"]["currentHealthy"] == len(indexes), 60, "the budget")

    def evict(self, index):
        eviction = {"apiVersion": "policy/v1", "kind": "Eviction", "metadata": {"name": f"hsm-{index}"}}
        line = f"create --raw /api/v1/namespaces/mhsm/pods/hsm-{index}/eviction --filename -"
        return self.kubectl(line, json.dumps(eviction), check=False)


@pytest.fixture
def cluster(tmp_path):
    store_port, peer_port, api_port = reserved_ports(3)
    store = f"http://127.0.0.1:{store_port}"
    token = secrets.token_hex()
    (tmp_path / "tokens.csv").write_text(f"{token},test,1,system:masters\n")
    subprocess.run(["openssl", "genrsa", "-out", tmp_path / "signing.key", "2048"], check=True)
    cluster = Cluster(tmp_path)
    for line in (
        f"set-cluster test --server https://127.0.0.1:{api_port} --certificate-authority tls/apiserver.crt",
        f"set-credentials test --token {token}",
        "set-context test --cluster test --user test --namespace mhsm",
        "use-context test",
    ):
        cluster.kubectl(f"config {line}")
    with ExitStack() as stack:

        def start(program, options):
            stack.callback(
                stack.enter_context(subprocess.Popen([program, *options.split()], cwd=tmp_path)).kill
            )

        start(
            etcd_binary.configured_or_fallback("etcd"),
            f"--listen-client-urls {store} --advertise-client-urls {store} "
            f"--listen-peer-urls http://127.0.0.1:{peer_port}",
        )
        start(
            PROGRAMS / "kube-apiserver",
            f"--etcd-servers {store} --cert-dir tls --token-auth-file tokens.csv --secure-port {api_port} "
            "--bind-address 127.0.0.1 --advertise-address 127.0.0.1 --endpoint-reconciler-type none "
            "--service-cluster-ip-range 10.0.0.0/24 --service-account-issuer https://cluster.example "
            "--service-account-key-file signing.key --service-account-signing-key-file signing.key",
        )
        until(
            lambda: cluster.kubectl("get --raw /readyz", check=False).returncode == 0, 180, "the API server"
        )
        start(
            PROGRAMS / "kube-controller-manager",
            "--kubeconfig config --secure-port 0 --leader-elect=false "
            "--controllers statefulset,disruption,serviceaccount",
        )
        yield cluster


def test_an_update_never_stops_a_second_pod(cluster):
    manifest = (ROOT / "deploy/kubernetes.yaml").read_text()
    released = list(yaml.safe_load_all(manifest))
    del released[-1]["spec"]["updateStrategy"]  # release 1.4 used the default
    cluster.kubectl("apply --filename -", yaml.safe_dump_all(released))
    until(lambda: cluster.tags() == ["local"] * 3, 120, "three pods")
    cluster.report_ready(1, 2)

    cluster.kubectl("apply --filename -", manifest.replace(":local", ":new"))
    until(lambda: cluster.get("statefulset hsm")["status"]["observedGeneration"] == 2, 60, "the update")
    assert cluster.tags() == ["local"] * 3

    for index in range(3):
        assert cluster.evict(index).returncode == 0
        until(lambda index=index: cluster.tags().count("new") == index + 1, 60, "a new pod")
        assert "disruption budget" in cluster.evict((index + 1) % 3).stderr
        cluster.report_ready(0, 1, 2)
