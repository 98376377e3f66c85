"""Fetching etcd from Debian's archive: without root, and atomically."""

from __future__ import annotations

import platform
import shutil
import subprocess
from pathlib import Path

import pytest

from hsm_pool.node.etcd import etcd_binary
from hsm_pool.node.etcd.etcd_binary import user_binary
from hsm_pool.node.etcd.etcd_package import NotFetched, fetch

_APT = """#!/bin/sh
echo "$*" >>"{log}"
case "$*" in
*update*) touch "{lists}" ;;
*download*) [ -e "{lists}" ] || {{ echo "E: no lists" >&2; exit 100; }}; cp "{package}" . ;;
esac
"""


@pytest.fixture
def archive(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Put an apt-get on PATH that has one package after an update; return its log."""
    if shutil.which("dpkg-deb") is None:
        pytest.skip("dpkg is needed")
    tree, programs = tmp_path / "tree", tmp_path / "programs"
    (tree / "DEBIAN").mkdir(parents=True)
    (tree / "usr" / "bin").mkdir(parents=True)
    programs.mkdir()
    (tree / "usr" / "bin" / "etcd").write_text("#!/bin/sh\necho etcd Version: 3.6.9\n")
    (tree / "usr" / "bin" / "etcd").chmod(0o755)
    control = "Package: etcd-server\nVersion: 3.6.9\nArchitecture: all\nMaintainer: nobody\nDescription: -\n"
    (tree / "DEBIAN" / "control").write_text(control)
    package, log = tmp_path / "etcd-server_3.6.9_all.deb", tmp_path / "log"
    subprocess.run(["dpkg-deb", "--build", str(tree), str(package)], check=True, capture_output=True)
    apt = programs / "apt-get"
    apt.write_text(_APT.format(log=log, lists=tmp_path / "lists", package=package))
    apt.chmod(0o755)
    monkeypatch.setenv("PATH", f"{programs}:/usr/bin:/bin")
    monkeypatch.setattr(platform, "machine", lambda: "riscv64")  # no fallback to a real conda client
    return log


def test_etcd_is_unpacked_where_it_is_found_again(
    archive: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path / "data"))
    messages: list[str] = []
    for _ in range(2):  # safe to repeat
        fetch(user_binary(), messages.append)
    assert etcd_binary.check_version(str(tmp_path / "data" / "mhsm" / "bin" / "etcd")) == ("3.6.9", "")
    assert messages[:2] == ["fetching etcd-server with apt", "fetching the package lists"]
    assert [path.name for path in user_binary().parent.iterdir()] == ["etcd"]
    asked = archive.read_text()
    assert "install" not in asked, "no service is started"
    assert "Dir::State::Lists=" in asked, "the machine's own lists are root's"
    monkeypatch.setattr(etcd_binary, "_REPOSITORY_BINARY", tmp_path / "no-checkout")
    monkeypatch.setenv("PATH", str(tmp_path))
    assert etcd_binary.find_etcd(None) == str(user_binary())


def test_a_failed_fetch_is_reported_and_leaves_nothing(archive: Path, tmp_path: Path) -> None:
    apt = tmp_path / "programs" / "apt-get"
    apt.write_text("#!/bin/sh\necho 'E: Unable to locate package etcd-server' >&2\nexit 100\n")
    with pytest.raises(NotFetched, match="cannot be fetched: E: Unable to locate"):
        fetch(tmp_path / "new" / "etcd", str)
    assert not (tmp_path / "new").exists()


def test_a_missing_apt_get_is_reported(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("PATH", str(tmp_path))
    monkeypatch.setattr(platform, "machine", lambda: "riscv64")
    with pytest.raises(NotFetched, match="apt-get was not found"):
        fetch(tmp_path / "new" / "etcd", str)


def test_a_relative_data_home_is_ignored(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """As the XDG Base Directory Specification requires."""
    monkeypatch.setenv("HOME", str(tmp_path))
    monkeypatch.setenv("XDG_DATA_HOME", "relative")
    assert user_binary() == tmp_path / ".local" / "share" / "mhsm" / "bin" / "etcd"
