"""mhsm setup: install the pool's dependencies outside Python: etcd, and optionally Azurite."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path

import click

from hsm_pool.cli.common import programs
from hsm_pool.cli.common.exit_codes import fail
from hsm_pool.cli.common.options import EXISTING_FILE, json_option
from hsm_pool.cli.common.output import report
from hsm_pool.cli.common.prompts import confirmed
from hsm_pool.cli.common.terminal import echo
from hsm_pool.client import user_directories
from hsm_pool.client.command_lines import command
from hsm_pool.node.etcd import etcd_archive, etcd_binary, etcd_package


@click.command()
@click.option(
    "--package", type=EXISTING_FILE, help="Take etcd from this downloaded .deb file or tar archive."
)
@click.option(
    "--sha256",
    metavar="HEX",
    help="Published checksum of the --package file. It is not needed if mhsm already knows that "
    "file's checksum.",
)
@click.option(
    "--build",
    is_flag=True,
    help=f"Build etcd {etcd_package.RELEASE} with Go, even if another etcd is installed. This takes minutes.",
)
@click.option("--no-build", is_flag=True, help="Do not build etcd with Go, even if no package is available.")
@click.option(
    "--azurite",
    is_flag=True,
    help="Install Azurite instead of etcd, with npm (365 MB). It serves the blobs of simulated storage "
    "accounts.",
)
@json_option
def setup(
    package: Path | None, sha256: str | None, build: bool, no_build: bool, azurite: bool, as_json: bool
) -> None:
    """Install etcd, which a pool needs. This does not need root, and is safe to run again.

    If a usable etcd is on the PATH, it is used. Otherwise a package is downloaded with apt, or from
    conda-forge with micromamba, mamba or conda. As the last resort, etcd is built with Go. If there is no
    such program, the command prints the steps for this machine.

    Every download is verified. The binary goes into $XDG_DATA_HOME/mhsm/bin or ~/.local/share/mhsm/bin, and
    no etcd service starts.
    """
    if sha256 is not None and package is None:
        raise click.UsageError("--sha256 can be used only with --package")
    if build and (no_build or package or azurite):
        raise click.UsageError("--build cannot be used with --no-build, --package or --azurite")
    if azurite:
        if package:
            raise click.UsageError("--azurite cannot be used with --package")
        _set_up_azurite(as_json=as_json)
        return
    if package:
        binary, fetched = str(etcd_binary.user_binary()), _unpack(package, sha256)
    elif build:
        binary, fetched = _build()
    else:
        try:
            binary, fetched = _find_usable_etcd(None), False
        except etcd_binary.EtcdUnusable:
            binary, fetched = str(_fetch(etcd_binary.user_binary(), build=not no_build)), True
    try:
        version, warning = etcd_binary.check_version(binary)
    except etcd_binary.EtcdUnusable as error:
        fail(str(error), etcd_package.manual_steps())
    report(
        {"etcd": binary, "version": version, "fetched": fetched, "warning": warning},
        as_json=as_json,
        text=f"{'fetched' if fetched else 'found'} {binary}: etcd {version}"
        + (f" ({warning})" if warning else ""),
        next_steps="mhsm run --temporary -- COMMAND\nto keep a pool running instead: mhsm up --activate"
        if etcd_binary.find_etcd(None) == binary
        else command("mhsm up --etcd {}", binary),
    )


def _set_up_azurite(*, as_json: bool) -> None:
    from hsm_pool.cloud.blobs import azurite

    programs.require("node")
    found = program = azurite.find()
    if program is None:
        programs.require("npm")
        echo(f"mhsm: installing Azurite {azurite.VERSION} in {azurite.user_directory()}", err=True)
        try:
            program = azurite.install()
        except subprocess.SubprocessError:
            fail(f"npm could not install azurite@{azurite.VERSION}", "mhsm setup --azurite")
    report(
        {"azurite": str(program), "fetched": not found},
        as_json=as_json,
        text=f"{'found' if found else 'fetched'} {program}",
        next_steps="mhsm help customer-managed-keys",
    )


def find_or_fetch_etcd(configured: str | None) -> str:
    """Return the path of the etcd binary. If there is none and the user is at a terminal, offer to fetch it.

    Raises:
        EtcdUnusable: No usable etcd was found or fetched.
    """
    try:
        return _find_usable_etcd(configured)
    except etcd_binary.EtcdUnusable:
        if configured or not sys.stdin.isatty():
            raise
        if not confirmed("no usable etcd was found; fetch one for this user?", "mhsm setup"):
            raise
        return str(_fetch(etcd_binary.user_binary(), build=True))


def _find_usable_etcd(configured: str | None) -> str:
    binary = etcd_binary.find_etcd(configured)
    etcd_binary.usable_version(binary)
    return binary


def _unpack(package: Path, sha256: str | None) -> bool:
    """Install the etcd of a package file for the current user. Return False if it is already installed."""
    binary = etcd_binary.user_binary()
    try:
        content = etcd_archive.extract(package, sha256)
        if _is_usable(binary):
            if binary.read_bytes() == content:
                return False
            # Stored pools may use it, and etcd cannot undo an upgrade of their data.
            fail(f"{binary} exists and is not overwritten", "delete it first if you want to replace it")
        etcd_package.install(content, binary)
    except (etcd_archive.BadPackage, etcd_package.NotFetched) as error:
        fail(str(error), "mhsm help pools")
    return True


def _is_usable(binary: Path) -> bool:
    try:
        _find_usable_etcd(str(binary))
    except etcd_binary.EtcdUnusable:
        return False
    return True


def _build() -> tuple[str, bool]:
    """Return the path of the supported release, and whether it had to be built."""
    binary = etcd_binary.user_binary()
    if _is_usable(binary) and f"v{etcd_binary.check_version(str(binary))[0]}" != etcd_package.RELEASE:
        # Replacing it would upgrade the data of every pool that uses it.
        binary = binary.with_name(f"etcd-{etcd_package.RELEASE}")
    if _is_usable(binary):
        return str(binary), False
    return str(_fetch(binary, build=True, packages=False)), True


def _fetch(binary: Path, *, build: bool, packages: bool = True) -> Path:
    if binary.is_relative_to(user_directories.NO_HOME):  # before a download or build
        fail("this user has no home directory in which to install etcd", "set XDG_DATA_HOME")
    try:
        etcd_package.fetch(
            binary, lambda line: echo(f"mhsm: {line}", err=True), build=build, packages=packages
        )
    except etcd_package.NotFetched as error:
        fail(str(error), etcd_package.manual_steps())
    return binary
