"""In a moved or copied data directory, settings resolve to the new location only."""

from __future__ import annotations

import dataclasses
import json
import shutil
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from fabric_controller.settings import load as load_fabric
from hsm_pool.common import settings
from hsm_pool.common.settings import NodeSettings, PartitionSettings, TokenIssuerSettings
from hsm_pool.node.etcd import etcd_binary
from hsm_pool.node.provisioning.layout import ExternalStore, NewPool, provision

FILES: dict[str, Any] = {
    "nodes/2/node.json": NodeSettings,
    "nodes/2/partition.json": PartitionSettings,
    "token-issuer/token-issuer.json": TokenIssuerSettings,
}


@pytest.fixture(scope="module")
def original(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Return a pool's data directory at its original path."""
    directory = tmp_path_factory.mktemp("made") / "data"
    provision(directory, NewPool(attended=True, recoverable_days=7, etcd_binary="/usr/bin/etcd"))
    return directory


def texts(value: Any) -> Iterator[str]:
    """Yield all strings in the settings."""
    if dataclasses.is_dataclass(value) and not isinstance(value, type):
        for field in dataclasses.fields(value):
            yield from texts(getattr(value, field.name))
    elif isinstance(value, tuple):
        for inner in value:
            yield from texts(inner)
    elif isinstance(value, str):
        yield value


def loaded(directory: Path) -> dict[str, Any]:
    found = {name: settings.load(kind, directory / name) for name, kind in FILES.items()}
    return {**found, "fabric/fabric.json": load_fabric(directory / "fabric/fabric.json")}


@pytest.mark.parametrize("original_stays", [True, False], ids=["copied", "moved"])
def test_settings_resolve_to_the_current_directory_location(
    original: Path, tmp_path: Path, original_stays: bool
) -> None:
    """A pool that was moved starts, and a copy never writes into its original."""
    before = loaded(original)
    new = tmp_path / "elsewhere"
    shutil.copytree(original, new)
    hidden = original.with_name("hidden")
    if not original_stays:
        original.rename(hidden)
    try:
        after = loaded(new)
    finally:
        if not original_stays:
            hidden.rename(original)
    for name, found in after.items():
        was, now = list(texts(before[name])), list(texts(found))
        assert [text.replace(str(original), str(new)) for text in was] == now, name
        assert any(text.startswith(str(new)) for text in now), name


def test_a_directory_reached_by_a_symlink_does_not_count_as_moved(original: Path, tmp_path: Path) -> None:
    (tmp_path / "link").symlink_to(original)
    assert loaded(tmp_path / "link") == loaded(original)


def test_paths_outside_the_directory_are_not_rewritten(tmp_path: Path) -> None:
    """An external store's certificate paths are unchanged, as are store keys that look like paths."""
    outside = ExternalStore(("127.0.0.1:2379",), "/mhsm-ca", "/mhsm-certificate", "/mhsm-key")
    old, new = tmp_path / "old", tmp_path / "new"
    provision(old, NewPool(attended=True, recoverable_days=7, etcd_binary="", external_store=outside))
    old.rename(new)
    file = new / "nodes/0/partition.json"
    store = settings.load(PartitionSettings, file).store
    assert dataclasses.astuple(store.identity) == ("/mhsm-certificate", "/mhsm-key", "/mhsm-ca")
    file.write_text(file.read_text().replace(str(old), "/mhsm"))
    read = settings.load(PartitionSettings, file)
    assert read.data_directory == str(new / "nodes/0/partition")
    assert read.store.prefix.startswith("/mhsm/")


def test_a_settings_file_copied_elsewhere_is_read_literally(original: Path, tmp_path: Path) -> None:
    shutil.copy(original / "nodes/2/partition.json", tmp_path)
    shutil.copy(original / "fabric/fabric.json", tmp_path)
    found = settings.load(PartitionSettings, tmp_path / "partition.json")
    assert found == loaded(original)["nodes/2/partition.json"]
    assert load_fabric(tmp_path / "fabric.json") == loaded(original)["fabric/fabric.json"]


def test_a_missing_configured_etcd_falls_back_to_the_path(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The checkout that provided the configured binary may be gone."""
    found = tmp_path / "etcd"
    found.write_text("#!/bin/sh\necho 'etcd Version: 3.4.23'\n")
    found.chmod(0o700)
    monkeypatch.setenv("PATH", str(tmp_path))
    assert etcd_binary.configured_or_fallback("/gone/etcd") == str(found)
    assert etcd_binary.configured_or_fallback("/bin/sh") == "/bin/sh", "the configured one is there"


def test_the_files_themselves_are_not_changed(original: Path, tmp_path: Path) -> None:
    """An older release can then still open the directory at its original path."""
    new = tmp_path / "data"
    shutil.copytree(original, new)
    for name in loaded(new):
        assert json.loads((new / name).read_text()) == json.loads((original / name).read_text())
