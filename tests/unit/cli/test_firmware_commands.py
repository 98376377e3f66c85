"""The firmware publisher's commands: exit codes and messages, without a pool (G8)."""

from __future__ import annotations

import json
import zipfile
from datetime import timedelta
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from hsm_pool.cli.main import mhsm
from hsm_pool.node.supervisor.firmware_renewal import renew_if_due
from hsm_pool.partition.firmware.update import FirmwareSource
from hsm_pool.tools import firmware_repository as repository_module
from hsm_pool.tools.development.development_firmware import KEYS
from tests.support.firmware import expire


def firmware(*arguments: str) -> Result:
    return CliRunner().invoke(mhsm, ["firmware", *arguments])


@pytest.fixture
def of_repository(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> list[str]:
    """A repository, and the options of a command on it."""
    monkeypatch.chdir(tmp_path)
    created = firmware("new-repository", "--output", "repository", "--keys-output", "keys")
    assert created.exit_code == 0, created.output
    return ["--repository", "repository", "--keys", "keys"]


@pytest.mark.slow
def test_a_damaged_image_is_not_published(of_repository: list[str]) -> None:
    """The error describes the damage, and nothing is added to the repository."""
    assert firmware("build", "--version", "1", "--output", "1.zip").exit_code == 0
    image = Path("1.zip")
    with zipfile.ZipFile(image) as archive:
        entry = max(archive.infolist(), key=lambda info: info.compress_size)
    content = bytearray(image.read_bytes())
    # In the middle of the entry's compressed data.
    content[entry.header_offset + entry.compress_size // 2] ^= 0xFF
    image.write_bytes(content)
    refused = firmware("publish", "--image", "1.zip", *of_repository)
    assert (refused.exit_code, f"the image is damaged: {entry.filename}" in refused.stderr) == (1, True)
    assert json.loads(firmware("list", "--repository", "repository", "--json").stdout)["images"] == []


def test_renew_reports_when_the_repository_metadata_expires(
    of_repository: list[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    renewed = json.loads(firmware("renew", *of_repository, "--json").stdout)
    assert renewed["renewed"] == ["timestamp"]
    assert renewed["ends"].keys() == {"root", "targets", "snapshot", "timestamp"}
    monkeypatch.setattr(repository_module, "RENEWED_BEFORE", timedelta(days=400))
    for name in ("offline-1.key", "offline-2.key"):
        (Path("keys") / name).rename(name)
    renewal = firmware("renew", *of_repository)
    assert renewal.exit_code == 0
    assert "(renewed)" in renewal.stdout
    for role in ("root", "targets"):
        assert f"the {role} expires on" in renewal.stderr
    assert "mhsm firmware renew-root" in renewal.output
    refused = firmware("renew-root", *of_repository)
    assert (refused.exit_code, "are not authorized to sign the root" in refused.stderr) == (1, True)
    for name in ("offline-1.key", "offline-2.key"):
        Path(name).rename(Path("keys") / name)
    assert json.loads(firmware("renew-root", *of_repository, "--json").stdout)["renewed"] == ["root"]
    assert (Path("repository") / "metadata" / "2.root.json").is_file()


@pytest.mark.slow
def test_nothing_is_published_under_an_expired_root(of_repository: list[str]) -> None:
    expire(Path("repository"), Path("keys"))
    assert "the root expired on" in firmware("renew", *of_repository).stderr
    rejected = firmware("release", *of_repository)
    assert (rejected.exit_code, "mhsm firmware renew-root" in rejected.stderr) == (1, True)
    assert firmware("renew-root", *of_repository).exit_code == 0
    assert "published version 1" in firmware("release", *of_repository).stdout


@pytest.fixture
def expired(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> FirmwareSource:
    """A new node's view of the expired development repository of the current directory."""
    monkeypatch.chdir(tmp_path)
    path = tmp_path / "policy/firmware"
    KEYS.mkdir(parents=True)
    repository_module.generate_keys(KEYS)
    repository = repository_module.Repository.create(path, KEYS)
    expire(path, KEYS)
    return FirmwareSource(path, tmp_path / "cache", repository.root())


@pytest.mark.exhaustive
@pytest.mark.parametrize("command", ["release", "publish --image 1.zip", "renew"])
def test_a_development_repository_is_renewed_when_it_is_used(expired: FirmwareSource, command: str) -> None:
    if "--image" in command:
        firmware("build", "--version", "1", "--output", "1.zip")
    result = firmware(*command.split(), "--repository", "policy/firmware", "--data-dir", ".")
    assert (result.exit_code, "warning" in result.stderr) == (0, False)
    expired.refresh()


@pytest.mark.slow
def test_a_patch_renews_it_in_another_process(
    expired: FirmwareSource, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("os.execv", lambda *_: None)
    monkeypatch.delattr(repository_module, "load_key")
    assert CliRunner().invoke(mhsm, ["fabric", "patch", "1", "--json", "--data-dir", "."]).exit_code == 0
    expired.refresh()
    (KEYS / "timestamp.key").unlink()
    assert renew_if_due(Path()) == "", "a valid repository is not signed again"


@pytest.mark.slow
@pytest.mark.usefixtures("expired")
def test_a_failed_renewal_gives_its_reason() -> None:
    (KEYS / "timestamp.key").unlink()
    assert "timestamp.key" in renew_if_due(Path())
