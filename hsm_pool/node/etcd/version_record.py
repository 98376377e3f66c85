"""Records the newest etcd release that a node has started, which is one that can open the node's data.

Only messages depend on the record, so it may be missing. :mod:`member_data` decides what is rejected.
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

from hsm_pool.common import logs
from hsm_pool.common.files.atomic_write import write_atomically
from hsm_pool.common.files.regular_files import read_own_file
from hsm_pool.common.health import etcd_versions
from hsm_pool.common.health.etcd_versions import Version

_log = logs.ProblemLogger()
_FILE = "etcd-version"
_FILE_BYTES_MAX = 256


def text(version: tuple[int, ...]) -> str:
    return ".".join(map(str, version))


def read(node: Path) -> Version | None:
    """Return None if the record is missing or damaged."""
    try:
        return etcd_versions.parse(read_own_file(node / _FILE, _FILE_BYTES_MAX).decode("utf-8-sig").strip())
    except (OSError, ValueError):
        return None


def update(node: Path, starting: Version) -> None:
    """Log a change of the minor version, and record ``starting`` if it is the newest so far."""
    recorded = read(node)
    if recorded and starting[:2] > recorded[:2]:
        _log.warning("etcd upgrades the store's data", reason=f"from {text(recorded)} to {text(starting)}")
    if recorded and starting[:2] < recorded[:2]:
        _log.warning(
            "etcd was downgraded", reason=f"if {text(starting)} keeps exiting, install {text(recorded)}"
        )
    if recorded is None or starting > recorded:
        with suppress(OSError):  # a full disk must not stop the node agent
            write_atomically(node / _FILE, f"{text(starting)}\n".encode())
