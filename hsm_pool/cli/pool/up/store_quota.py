"""Checks the store quota in the settings of a stopped pool, before ``mhsm up`` starts it."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path
from typing import Any

from hsm_pool.cli.common.terminal import warn
from hsm_pool.data_directory import node_settings, pool_files
from hsm_pool.limits import PARTITIONS, STORE_QUOTA_BYTES_NEEDED

_SECTIONS = {node_settings.AGENT_FILE: "store_member", node_settings.PARTITION_FILE: "store"}


@dataclass(frozen=True, slots=True)
class _SettingsFile:
    path: Path
    content: dict[str, Any]
    quota_bytes: int


def check(directory: Path) -> None:
    """Raise a quota so small that the store could stay full after purges, and warn if the quotas differ.

    This applies only to a pool that runs all of its etcd members here, because they need the same quota.
    """
    files = _read(directory)
    if len({max(file.quota_bytes, STORE_QUOTA_BYTES_NEEDED) for file in files}) > 1:
        warn(
            "quota_bytes must be the same in each node.json and partition.json, or the pool cannot "
            "tell when its store is full"
        )
    if small := [file for file in files if file.quota_bytes < STORE_QUOTA_BYTES_NEEDED]:
        _raise_quota(small)


def _read(directory: Path) -> list[_SettingsFile]:
    if pool_files.pool_settings(directory)["format"] != pool_files.POOL_FORMAT:
        return []
    files = []
    for index in range(PARTITIONS):
        for name, section in _SECTIONS.items():
            path = pool_files.node_directory(directory, index) / name
            try:
                if node_settings.error_in(path):
                    return []  # the start reports a damaged file
            except OSError:
                return []
            content = node_settings.read(path)
            if content[section] is None:  # an external store
                return []
            files.append(_SettingsFile(path, content, content[section]["quota_bytes"]))
    return files


def _raise_quota(files: list[_SettingsFile]) -> None:
    for file in files:
        file.content[_SECTIONS[file.path.name]]["quota_bytes"] = STORE_QUOTA_BYTES_NEEDED
    node_settings.write({file.path: file.content for file in files})
    size = f"{STORE_QUOTA_BYTES_NEEDED >> 30} GiB"
    warn(f"raised the store's quota to {size}, because a smaller store can stay full")
