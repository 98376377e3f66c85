"""Seeds whose files are on a container's host."""

from __future__ import annotations

import os
from contextvars import copy_context
from pathlib import PureWindowsPath

import pytest

from hsm_pool import seed
from hsm_pool.cloud.deploy import azd
from hsm_pool.seed.object_schema import FOREIGN_READER
from hsm_pool.testing.plugin import host_files
from hsm_pool.testing.plugin.channel import PROTOCOL
from tests.support.running_pool import ROOT

TEMPLATE = '{"resources": [], "parameters": {"p": {"type": "string"}}}'


def load(source, reader):
    context = copy_context()
    context.run(FOREIGN_READER.set, reader)
    return context.run(seed.load, source)


@pytest.mark.parametrize("source", [r"C:\app\tests\seed.yaml", "C:/app/tests/seed.yaml"])
def test_the_host_joins_windows_paths(source):
    files = {
        PureWindowsPath(r"C:\app\tests\seed.yaml"): (
            rb"vaults: {kv1: {secrets: {a: {file: 'data\a.txt'}, b: {file: 'D:\b.txt'}}}}"
            b"\ndeployments: ['infra\\main.json']"
        ),
        PureWindowsPath(r"C:\app\tests\data\a.txt"): b"relative",
        PureWindowsPath(r"D:\b.txt"): b"absolute",
        PureWindowsPath(r"C:\app\tests\infra\main.json"): b'{"resources": []}',
    }
    loaded = load(
        source, lambda name, seed_file="", **_: (files[PureWindowsPath(seed_file).parent / name], {})
    )
    assert [secret.value for secret in loaded.objects] == ["relative", "absolute"]
    assert loaded.templates[0].deployment.name == "main"


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16"])
def test_azd_gets_only_the_variables_that_the_host_sent(tmp_path, monkeypatch, encoding):
    (tmp_path / "main.json").write_text(TEMPLATE)
    (tmp_path / "values.json").write_text('{"p": {"value": "${GREETING}${ABSENT}"}}', encoding)
    (tmp_path / "seed.yaml").write_text(
        "deployments: [{template: main.json, parameters_file: values.json, azd: true}]"
    )
    monkeypatch.setenv("GREETING", "host")
    file = load(tmp_path / "seed.yaml", host_files.read).templates[0].deployment.file
    monkeypatch.setenv("GREETING", "container")
    monkeypatch.setenv("ABSENT", "container")
    assert azd.inherited_variables(file) == {"GREETING": "host"}


def test_a_pipe_is_not_opened(tmp_path):
    os.mkfifo(tmp_path / "pipe")
    with pytest.raises(seed.InvalidSeed, match="not a regular file"):
        load({"vaults": {"kv1": {"secrets": {"a": {"file": tmp_path / "pipe"}}}}}, host_files.read)


def test_the_image_has_the_label_of_the_plugins_protocol():
    assert f"\nLABEL mhsm.pytest-protocol={PROTOCOL}\n" in (ROOT / "deploy/Dockerfile").read_text()
