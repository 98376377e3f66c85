"""Finds the etcd binary and rejects versions that are known to lose data."""

from __future__ import annotations

import os
import shutil
import subprocess
from contextlib import suppress
from pathlib import Path

from hsm_pool.client import user_directories
from hsm_pool.common.health import etcd_versions
from hsm_pool.common.health.etcd_versions import Version
from hsm_pool.node.etcd import etcd_wrapper

_REPOSITORY_BINARY = Path(__file__).resolve().parents[3] / ".etcd" / "etcd"


class EtcdUnusable(Exception):
    """No etcd binary was found, or its version is unsafe or unsupported."""


def user_binary() -> Path:
    """Return the per-user etcd path: $XDG_DATA_HOME/mhsm/bin/etcd or ~/.local/share/mhsm/bin/etcd."""
    return user_directories.data() / "bin" / "etcd"


def find_etcd(configured: str | None) -> str:
    """Return the path of the etcd binary.

    Use ``configured`` if it is set. Otherwise look on PATH, then in the project's source checkout, then at
    :func:`user_binary`. If the binary in one location is unusable (for example, Ubuntu 22.04's etcd), it is
    skipped in favor of a usable one in a later location.

    Raises:
        EtcdUnusable: No binary was found.
    """
    if configured:
        if not Path(configured).is_file():
            raise EtcdUnusable(f"the etcd binary {configured} does not exist")
        return str(Path(configured).resolve())
    on_path = shutil.which("etcd")
    candidates = [*([Path(on_path).resolve()] if on_path else []), _REPOSITORY_BINARY, user_binary()]
    # Path.is_file raises for a node agent, which runs as another user and cannot enter the home directory.
    found = list(dict.fromkeys(str(path) for path in candidates if os.path.isfile(path)))  # noqa: PTH113
    if not found:
        raise EtcdUnusable("etcd was not found")
    if len(found) > 1:
        for binary in found:
            with suppress(EtcdUnusable):
                usable_version(binary)
                return binary
    return found[0]


def configured_or_fallback(configured: str) -> str:
    """Return the configured etcd binary of an existing pool, or a replacement if it no longer exists.

    The binary can disappear if the source checkout that contained it is deleted, or if a package update moves
    it. If no replacement is found, the configured path is returned anyway, so that the error at startup names
    that path.
    """
    if Path(configured).is_file():
        return configured
    try:
        return find_etcd(None)
    except EtcdUnusable:
        return configured


def check_version(binary: str) -> tuple[str, str]:
    """Return the version of an etcd binary, and a warning about that version ("" if there is none).

    Raises:
        EtcdUnusable: See :func:`usable_version`.
    """
    version = usable_version(binary)
    return ".".join(map(str, version)), etcd_versions.warning(version)


def usable_version(binary: str, timeout_seconds: float = 10.0) -> Version:
    """Return the version of an etcd binary, after checking that the pool can safely use that version.

    Raises:
        EtcdUnusable: The binary does not run, is not etcd, is known to lose data, or is too old.
    """
    try:
        output = subprocess.run(
            [*etcd_wrapper.command(binary), "--version"],
            capture_output=True,
            text=True,
            errors="replace",
            timeout=timeout_seconds,
            check=True,
        ).stdout
    except (OSError, subprocess.SubprocessError):
        raise EtcdUnusable(f"{binary} does not run") from None
    version = etcd_versions.parse(output.partition("etcd Version: ")[2])
    if version is None:
        raise EtcdUnusable(f"{binary} is not etcd: its --version output contains no etcd version")
    text = ".".join(map(str, version))
    if problem := etcd_versions.data_loss(version):
        raise EtcdUnusable(problem)
    if version < etcd_versions.OLDEST:
        raise EtcdUnusable(f"etcd {text} is too old: 3.4 or newer is needed")
    return version
