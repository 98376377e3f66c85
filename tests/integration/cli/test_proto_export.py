"""mhsm proto export: the files compile on their own, to the contract that the pool serves."""

from __future__ import annotations

import json
import os
import subprocess
import sys
import zipfile
from pathlib import Path

import pytest
from click.testing import CliRunner
from google.protobuf.descriptor_pb2 import DescriptorProto, FileDescriptorProto, FileDescriptorSet
from grpc_tools import protoc
from hatchling.builders.wheel import WheelBuilder

from hsm_pool.cli.main import mhsm
from hsm_pool.partition.api.grpc.descriptors import client_files
from mhsm.payment.v1 import payment_pb2
from tests.support.every_method import SERVICES
from tests.support.running_pool import ROOT

pytestmark = pytest.mark.needs("test")


def contents(directory: Path) -> dict[str, bytes]:
    return {str(p.relative_to(directory)): p.read_bytes() for p in directory.rglob("*") if p.is_file()}


@pytest.fixture(scope="module")
def exported(tmp_path_factory) -> Path:
    directory = tmp_path_factory.mktemp("export") / "new" / "protos"
    result = CliRunner().invoke(mhsm, ["proto", "export", "--output-dir", str(directory), "--json"])
    assert result.exit_code == 0, result.output
    report = json.loads(result.stdout)
    assert sorted(report["files"] + report["imports"]) == sorted(contents(directory))
    return directory


@pytest.fixture(scope="module")
def compiled(exported) -> dict[str, FileDescriptorProto]:
    """Compile with the export as the only import path, without the files that come with protoc."""
    output = exported.parent / "descriptors"
    assert protoc.main(["protoc", f"-I{exported}", f"-o{output}", *contents(exported)]) == 0
    return {file.name: file for file in FileDescriptorSet.FromString(output.read_bytes()).file}


def without_defaults(file: FileDescriptorProto) -> FileDescriptorProto:
    """Remove what protoc derives from a source and generated modules may omit."""
    copy = FileDescriptorProto.FromString(file.SerializeToString())
    messages: list[DescriptorProto] = list(copy.message_type)
    for message in messages:
        messages.extend(message.nested_type)
        for field in message.field:
            field.ClearField("json_name")
    return copy


def test_the_export_compiles_to_the_served_descriptors(compiled):
    files = client_files(payment_pb2.DESCRIPTOR)
    served = {file.name: FileDescriptorProto.FromString(file.serialized_pb) for file in files}
    assert compiled.keys() == served.keys()
    for name, file in compiled.items():
        assert without_defaults(file) == without_defaults(served[name]), name


def test_the_export_has_the_client_services_and_no_internal_package(compiled):
    services = {f"{file.package}.{service.name}" for file in compiled.values() for service in file.service}
    wanted = {name for name, (planes, _) in SERVICES.items() if "client" in planes and "refl" not in name}
    wanted.remove("mhsm.region.v1.RegionService")  # only the link and mhsm region call it
    # pool.proto imports PartitionState from the file of the enclave interface.
    assert services == wanted | {"mhsm.enclave.v1.EnclaveService", "mhsm.payment.v1.PaymentService"}
    assert {"mhsm/error/v1/reasons.proto", "google/rpc/error_details.proto"} <= compiled.keys()
    assert not {name.split("/")[1] for name in compiled} & {"peer", "node", "record", "etcd", "ceremony"}


def test_every_file_names_its_go_java_and_csharp_package(compiled):
    for option in ("go_package", "java_package"):
        assert all(getattr(file.options, option) for file in compiled.values())
    for file in compiled.values():
        if file.package.startswith("mhsm."):
            assert file.options.go_package.partition(";")[0] == file.package.replace(".", "/")
            assert file.options.java_package == file.package
            assert file.options.csharp_namespace == file.package.title().replace("_", "")


def test_nothing_is_written_if_one_file_exists(tmp_path):
    existing = tmp_path / "mhsm/vaults/v1/vaults.proto"
    existing.parent.mkdir(parents=True)
    existing.write_text("mine")
    result = CliRunner().invoke(mhsm, ["proto", "export", "--output-dir", str(tmp_path)])
    assert result.exit_code == 1
    assert "is not overwritten" in result.stderr
    assert contents(tmp_path) == {"mhsm/vaults/v1/vaults.proto": b"mine"}


@pytest.mark.slow
def test_the_wheel_exports_the_same_files(exported, tmp_path):
    (wheel,) = WheelBuilder(str(ROOT)).build(directory=str(tmp_path), versions=["standard"])
    site = tmp_path / "site"
    with zipfile.ZipFile(wheel) as archive:
        archive.extractall(site)
    program = "import hsm_pool.cli.main as cli, mhsm; print(cli.__file__, mhsm.__file__); cli.main()"
    done = subprocess.run(
        [sys.executable, "-c", program, "proto", "export", "--output-dir", "protos"],
        env={**os.environ, "PYTHONPATH": str(site)},
        cwd=tmp_path,
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
    )
    assert done.returncode == 0, done.stderr
    assert done.stdout.count(str(site)) == 2
    assert contents(tmp_path / "protos") == contents(exported)
