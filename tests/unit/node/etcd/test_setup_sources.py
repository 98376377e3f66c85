"""mhsm setup gets a usable, verified etcd where apt has none or an old one."""

from __future__ import annotations

import hashlib
import io
import json
import platform
import shutil
import tarfile
from pathlib import Path

import pytest
from click.testing import CliRunner, Result

from hsm_pool.cli.pool.setup_command import setup
from hsm_pool.node.etcd import etcd_archive, etcd_binary, etcd_package
from hsm_pool.node.etcd.etcd_binary import user_binary


def etcd(version: str) -> bytes:
    return f"#!/bin/sh\necho etcd Version: {version}\n".encode()


GOOD, OLD = etcd("3.4.16"), etcd("3.3.25")


@pytest.fixture(autouse=True)
def programs(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """The only directory on the PATH of a machine that has no etcd and no package manager."""
    directory = tmp_path / "programs"
    directory.mkdir()
    for name in ("mkdir", "cp"):
        (directory / name).symlink_to(str(shutil.which(name)))
    monkeypatch.setenv("PATH", str(directory))
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path / "data"))
    for name in ("MAMBA_EXE", "CONDA_EXE"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setattr(etcd_binary, "_REPOSITORY_BINARY", tmp_path / "no-checkout")
    monkeypatch.setattr(platform, "machine", lambda: "x86_64")
    monkeypatch.setitem(etcd_package.CONDA_BUILDS, "x86_64", ("etcd=1=b", hashlib.sha256(GOOD).hexdigest()))
    return directory


def program(path: Path, content: bytes) -> None:
    path.parent.mkdir(parents=True, exist_ok=True)
    path.write_bytes(content)
    path.chmod(0o755)


def conda_client(path: Path, binary: bytes) -> None:
    """Install a client that expects the pinned package from conda-forge and delivers a binary."""
    program(path.with_suffix(".etcd"), binary)
    script = f"""#!/bin/sh
case "$*" in "create "*"--override-channels --channel conda-forge --prefix "*" etcd=1=b") ;; *) exit 9;; esac
mkdir -p env/bin && cp {path.with_suffix(".etcd")} env/bin/etcd
"""
    program(path, script.encode())


def run(*arguments: object) -> Result:
    return CliRunner().invoke(setup, list(map(str, arguments)))


@pytest.mark.parametrize("client", ["micromamba", "mamba", "conda", "MAMBA_EXE", "CONDA_EXE"])
def test_without_apt_conda_forge_is_used(
    programs: Path, monkeypatch: pytest.MonkeyPatch, client: str
) -> None:
    path = programs / client
    if client.isupper():
        path = programs / "not-on-the-path" / "client"
        monkeypatch.setenv(client, str(path))
    conda_client(path, GOOD)
    assert [json.loads(run("--json").stdout)["fetched"] for _ in range(2)] == [True, False]
    assert user_binary().read_bytes() == GOOD


@pytest.mark.parametrize("old_one", ["in apt", "on the PATH", "fetched earlier"])
def test_an_old_etcd_is_passed_over(programs: Path, old_one: str) -> None:
    program(
        {"on the PATH": programs / "etcd", "fetched earlier": user_binary()}.get(old_one, programs / "x"), OLD
    )
    program(programs / "old", OLD)
    program(programs / "apt-get", b"#!/bin/sh\n: >etcd-server_3.3.25_amd64.deb\n")
    unpack = f"#!/bin/sh\nmkdir -p unpacked/usr/bin && cp {programs}/old unpacked/usr/bin/etcd\n"
    program(programs / "dpkg", unpack.encode())
    assert "apt: etcd 3.3.25 is too old" in run().stderr
    conda_client(programs / "micromamba", GOOD)
    assert json.loads(run("--json").stdout)["version"] == "3.4.16"
    assert etcd_binary.find_etcd(None) == str(user_binary())


def test_a_binary_with_another_checksum_is_neither_run_nor_kept(programs: Path, tmp_path: Path) -> None:
    conda_client(programs / "micromamba", GOOD + f": >{tmp_path}/ran\n".encode())
    assert "does not have the expected SHA-256" in run().stderr
    assert not (tmp_path / "ran").exists()
    assert not user_binary().exists()


@pytest.mark.parametrize(
    ("machine", "reason"), [("x86_64", "were not found"), ("aarch64", "no etcd build is known")]
)
def test_without_a_source_it_says_what_to_install(
    monkeypatch: pytest.MonkeyPatch, machine: str, reason: str
) -> None:
    monkeypatch.setattr(platform, "machine", lambda: machine)
    failed = run()
    assert failed.exit_code == 1
    archive = f"etcd-v3.6.17-linux-{'amd64' if machine == 'x86_64' else 'arm64'}.tar.gz"
    for text in (
        reason,
        f"/{archive} ",
        f"next: mhsm setup --package {archive} --sha256",
        str(user_binary()),
    ):
        assert text in failed.stderr


@pytest.mark.parametrize(("distribution", "is_packaged"), [("fedora", True), ("rocky", False), ("", False)])
def test_a_package_manager_is_named_only_where_it_has_etcd(
    monkeypatch: pytest.MonkeyPatch, distribution: str, is_packaged: bool
) -> None:
    def os_release() -> dict[str, str]:
        if not distribution:
            raise FileNotFoundError
        return {"ID": distribution, "ID_LIKE": "fedora"}

    monkeypatch.setattr(platform, "freedesktop_os_release", os_release)
    steps = run().stderr
    assert ("dnf install etcd" in steps) == is_packaged
    assert "next: curl " in steps


def go(programs: Path, binary: bytes) -> None:
    program(programs / "built", binary)
    script = f'#!/bin/sh\n[ "$GOSUMDB" != off ] && {{ [ "$1" != build ] || cp {programs}/built etcd; }}\n'
    program(programs / "go", script.encode())


def test_go_is_the_last_resort(programs: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("GOSUMDB", "off")
    go(programs, etcd("3.6.17"))
    assert run("--no-build").exit_code == 1
    assert json.loads(run("--json").stdout)["version"] == "3.6.17"
    assert run("--build").stdout.startswith(f"found {user_binary()}:")


def test_a_package_comes_first_and_a_requested_build_does_not_replace_it(programs: Path) -> None:
    conda_client(programs / "micromamba", GOOD)
    go(programs, etcd("3.6.17"))
    assert "3.4.16 is no longer supported" in run().stdout
    assert f"mhsm up --etcd {user_binary()}-v3.6.17" in run("--build").output
    again = json.loads(run("--build", "--json").stdout)
    assert (again["version"], again["fetched"]) == ("3.6.17", False)
    assert user_binary().read_bytes() == GOOD


def test_a_requested_build_does_not_fall_back_to_a_package(programs: Path) -> None:
    conda_client(programs / "micromamba", GOOD)
    assert "go was not found" in run("--build").stderr
    go(programs, OLD)
    assert "Go: etcd 3.3.25 is too old" in run("--build").stderr
    assert run("--build", "--no-build").exit_code == 2
    assert not user_binary().exists()


def tar(files: dict[str, bytes], compression: str) -> bytes:
    stream = io.BytesIO()
    with tarfile.open(fileobj=stream, mode=f"w:{compression}") as archive:
        for name, content in files.items():
            entry = tarfile.TarInfo(name)
            entry.size = len(content)
            archive.addfile(entry, io.BytesIO(content))
    return stream.getvalue()


def deb(binary: bytes) -> bytes:
    data = tar({"./etc/init.d/etcd": OLD, "./usr/bin/etcd": binary}, "xz")
    members = {"debian-binary": b"2.0\n", "control.tar.xz": b"odd", "data.tar.xz": data}
    return b"!<arch>\n" + b"".join(
        f"{name:<48}{len(content):<10}`\n".encode() + content + b"\n" * (len(content) % 2)
        for name, content in members.items()
    )


def run_with(tmp_path: Path, package: bytes) -> Result:
    (tmp_path / "package").write_bytes(package)
    return run("--package", tmp_path / "package", "--sha256", hashlib.sha256(package).hexdigest().upper())


@pytest.mark.parametrize(
    "package",
    [deb(GOOD), tar({"bin/etcd": GOOD}, "bz2"), tar({"etcd-v3.4.16-linux-arm64/etcd": GOOD}, "gz")],
    ids=["Debian", "conda-forge", "release archive"],
)
def test_a_package_file_is_unpacked_once(tmp_path: Path, package: bytes) -> None:
    assert [run_with(tmp_path, package).stdout.split()[0] for _ in range(2)] == ["fetched", "found"]
    assert "is not overwritten" in run_with(tmp_path, deb(etcd("3.6.9"))).stderr
    assert user_binary().read_bytes() == GOOD


def test_a_package_file_needs_a_matching_checksum(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    file = tmp_path / "package"
    file.write_bytes(deb(GOOD))
    assert "not a known package" in run("--package", file).stderr
    assert "does not match" in run("--package", file, "--sha256", "0" * 64).stderr
    assert run("--sha256", "0" * 64).exit_code == 2
    assert not user_binary().exists()
    monkeypatch.setitem(etcd_archive.KNOWN_PACKAGES, "x.deb", hashlib.sha256(file.read_bytes()).hexdigest())
    assert run("--package", file).exit_code == 0


@pytest.mark.parametrize(
    ("package", "message"),
    [
        (b"", "must be a .deb file"),
        (b"<html>", "must be a .deb file"),
        (deb(GOOD)[:100], "must be a .deb file"),
        (deb(GOOD)[:220], "must be a .deb file"),
        (b"!<arch>\n" + f"{'loop':<48}{-60:<10}`\n".encode(), "must be a .deb file"),
        (tar({"README": b""}, "gz"), "contains no etcd"),
        (deb(OLD), "too old"),
        (deb(b"\x7fELF of another machine"), "the package's binary does not run"),
    ],
    ids=range(8),
)
def test_an_unusable_package_file_leaves_nothing(tmp_path: Path, package: bytes, message: str) -> None:
    assert message in run_with(tmp_path, package).stderr
    assert not list(user_binary().parent.glob("*"))
