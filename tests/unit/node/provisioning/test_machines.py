"""Output of ``mhsm machines create``: which machine gets which secret, and the servers' names."""

from __future__ import annotations

import json
import shutil
from pathlib import Path
from typing import Any

import pytest
from click.testing import CliRunner
from cryptography import x509

from hsm_pool.cli.main import mhsm
from hsm_pool.client.connection import load_running
from hsm_pool.common import settings
from hsm_pool.common.azure import shared_files
from hsm_pool.common.settings import NodeSettings, PartitionSettings, listened_on
from hsm_pool.data_directory.pool_files import DirectoryRefused, local_nodes, pool_settings
from hsm_pool.node.etcd.store_member import command_of
from hsm_pool.node.files import damage
from hsm_pool.node.provisioning import ports
from hsm_pool.node.provisioning.layout import NewPool, provision
from hsm_pool.node.provisioning.machines import Machines, is_host
from hsm_pool.partition.sandbox import confinement

HOSTS = ("10.77.0.10", "hsm-b.example", "10.77.0.12")


@pytest.fixture(scope="module")
def data_directory(tmp_path_factory: pytest.TempPathFactory) -> Path:
    directory = tmp_path_factory.mktemp("made") / "pool"
    new = NewPool(attended=True, recoverable_days=7, etcd_binary="")
    provision(directory, new, Machines(HOSTS, name="hsm.example"))
    return directory


def partition(data_directory: Path, index: int) -> PartitionSettings:
    return settings.load(PartitionSettings, data_directory / f"machine-{index}/nodes/{index}/partition.json")


def secrets_below(directory: Path) -> set[bytes]:
    """Return the content of every file that holds a secret."""
    kinds = {".key"}
    named = {"client-secret", "signing-key.json", "attestation-key.json"}
    return {file.read_bytes() for file in directory.rglob("*") if file.suffix in kinds or file.name in named}


def test_g3_machines_share_only_the_secrets_of_the_token_issuer(data_directory: Path) -> None:
    owners = [data_directory / f"machine-{index}" for index in range(3)] + [data_directory / "operator"]
    shared = {(owners[0] / name).read_bytes() for name in shared_files.NAMES}
    assert [secrets_below(owner) & shared for owner in owners] == [shared, shared, shared, set()]
    found = [secrets_below(owner) - shared for owner in owners]
    assert [len(secrets) for secrets in found[1:3]] == [13, 13]
    for one in range(4):
        for other in range(one):
            assert not found[one] & found[other], (one, other)
    texts = [b"".join(file.read_bytes() for file in owner.rglob("*.json")) for owner in owners]
    secret = (data_directory / "machine-0/token-issuer/client-secret").read_bytes()
    assert [secret in text for text in texts] == [False, False, False, True], (
        "who uses the pool logs in with it"
    )
    assert b'"d":' not in texts[3], "the operator has no key of the issuer"


@pytest.mark.parametrize("name", ["machine-1", "operator"])
def test_audit_verify_says_why_one_directory_is_not_enough(data_directory, name):
    result = CliRunner().invoke(mhsm, ["audit", "verify", str(data_directory / name)])
    assert result.exit_code == 1
    assert "does not contain all three logs" in result.stderr


def test_each_machine_has_one_node_and_the_first_has_the_controller(data_directory: Path) -> None:
    for index in range(3):
        machine = data_directory / f"machine-{index}"
        assert local_nodes(pool_settings(machine)) == [index]
        assert [file.name for file in (machine / "nodes").iterdir()] == [str(index)]
        assert [(machine / name).exists() for name in ("fabric", "token-issuer")] == [index == 0, True]
    assert local_nodes(pool_settings(data_directory / "operator")) == []


def test_machines_find_each_other_by_their_names(data_directory: Path) -> None:
    for index, host in enumerate(HOSTS):
        own = partition(data_directory, index)
        assert own.client_endpoint == f"{host}:7300"
        assert {peer.peer_endpoint.rpartition(":")[0] for peer in own.peers} == set(HOSTS) - {host}
        for name in ("client", "peer", "fabric", "node", "store-server", "store-peer"):
            pem = (data_directory / f"machine-{index}/nodes/{index}/pki/{name}.crt").read_bytes()
            extension = x509.load_pem_x509_certificate(pem).extensions
            names = extension.get_extension_for_class(x509.SubjectAlternativeName).value
            called = {str(address) for address in names.get_values_for_type(x509.IPAddress)}
            called |= set(names.get_values_for_type(x509.DNSName))
            assert {host, "hsm.example"} <= called
            assert not called & set(HOSTS) - {host}


def test_a_machine_with_a_name_listens_on_every_address(data_directory: Path) -> None:
    """Its name may resolve to an address that only others see, and etcd cannot listen on a name."""
    assert listened_on("hsm-b.example:7300") == "0.0.0.0:7300"
    assert [listened_on(e) for e in ("10.77.0.10:1", "127.0.0.1:1")] == ["10.77.0.10:1", "127.0.0.1:1"]
    node = settings.load(NodeSettings, data_directory / "machine-1/nodes/1/node.json")
    assert node.store_member
    words = command_of(node.store_member, (3, 5, 21), joining=False, comparing=False)
    assert "--listen-peer-urls=https://0.0.0.0:7305" in words
    assert "--initial-advertise-peer-urls=https://hsm-b.example:7305" in words


def test_the_operator_directory_is_relocatable(data_directory: Path, tmp_path: Path) -> None:
    moved = tmp_path / "laptop"
    moved.symlink_to(data_directory / "operator")
    for directory in (data_directory / "operator", moved):
        connection = load_running(directory)
        assert Path(connection.client_ca_file) == directory / "pki/client-ca.crt"
        assert Path(connection.clients["administrator"].key_file).is_file()
        assert [entry.endpoint for entry in connection.partitions] == [f"{host}:7300" for host in HOSTS]
        assert not any(entry.is_here for entry in connection.partitions)
        assert connection.rest
        assert connection.rest.url == "https://hsm.example:7307"
        assert connection.rest.authority == "https://hsm.example:7308"
        assert connection.issuer_urls == [f"https://{host}:7308" for host in HOSTS]


def test_the_wildcard_is_the_last_name_that_grpc_compares(data_directory: Path) -> None:
    pem = Path(partition(data_directory, 1).client_plane.certificate_file).read_bytes()
    names = x509.load_pem_x509_certificate(pem).extensions.get_extension_for_class(
        x509.SubjectAlternativeName
    )
    assert names.value.get_values_for_type(x509.DNSName)[-1] == "*.vault.localhost"


def test_the_sandbox_lets_a_partition_reach_the_backup_courier(data_directory: Path) -> None:
    assert 7308 in confinement._partition_connects_to(partition(data_directory, 1))


@pytest.mark.parametrize("name", shared_files.NAMES)
@pytest.mark.parametrize("problem", ["missing", "damaged"])
def test_a_secret_of_the_issuer_cannot_change_on_one_machine(
    data_directory: Path, tmp_path: Path, name: str, problem: str
) -> None:
    machine = shutil.copytree(data_directory / "machine-1", tmp_path / "machine")
    file = machine / name
    file.write_text(file.read_text().swapcase())
    if problem == "missing":
        file.unlink()
    (found,) = damage.find(machine, pool_settings(machine))
    assert (found.name, found.problem, found.stops) == (name, problem, "pool")
    assert not found.kind.loss, "--accept-loss would generate another secret"
    shutil.copy(data_directory / "machine-2" / name, file)
    assert not damage.find(machine, pool_settings(machine))


@pytest.mark.parametrize(
    "text",
    [
        *["", "0.0.0.0", "1.2.3", "256.1.1.1", "a..b", "-a", "a_b", "a b", "a:1", "http://a"],  # noqa: S104
        *["fd00::1", "a" * 64, ".".join(["a" * 63] * 4), "é"],
    ],
)
def test_an_invalid_machine_address_is_rejected(text: str, tmp_path: Path) -> None:
    assert not is_host(text)
    output = tmp_path / "pool"
    words = ["machines", "create", "--output-dir", str(output)]
    words += [word for host in ("a", "b", text) for word in ("--address", host)]
    ended = CliRunner().invoke(mhsm, words)
    assert ended.exit_code != 0
    assert not output.exists()


@pytest.mark.parametrize("hosts", [("a", "b"), ("a", "b", "c", "d"), ("a", "b", "A")])
def test_a_pool_has_three_machines(hosts: tuple[str, ...]) -> None:
    with pytest.raises(ValueError, match=r"^3 addresses|same address"):
        Machines(hosts)


def test_nothing_is_overwritten(data_directory: Path) -> None:
    before = {file: file.read_bytes() for file in data_directory.rglob("*") if file.is_file()}
    words = [word for host in HOSTS for word in ("--address", host)]
    ended = CliRunner().invoke(mhsm, ["machines", "create", "--output-dir", str(data_directory), *words])
    assert ended.exit_code == 1
    assert {file: file.read_bytes() for file in data_directory.rglob("*") if file.is_file()} == before


def test_a_directory_of_another_machine_does_not_start_here(data_directory: Path) -> None:
    """192.0.2.0/24 is reserved for documentation (RFC 5737)."""
    assert ports.first_foreign(["127.0.0.1:1", "192.0.2.1:7300"]) == "192.0.2.1"
    assert ports.first_foreign(["127.0.0.1:1", "hsm-b.example:7300"]) is None


def test_the_operators_directory_starts_nothing(data_directory: Path) -> None:
    ended = CliRunner().invoke(mhsm, ["up", "--data-dir", str(data_directory / "operator")])
    assert ended.exit_code == 1
    assert "is an operator directory" in ended.output


@pytest.mark.parametrize("machine", [3, -1, "0", [0]])
def test_a_damaged_file_is_refused(tmp_path: Path, machine: Any) -> None:
    (tmp_path / "pool.json").write_text(json.dumps({"format": 6, "machine": machine}))
    with pytest.raises(DirectoryRefused, match="damaged"):
        pool_settings(tmp_path)
