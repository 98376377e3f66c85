"""The files that tell an existing pool's partitions to turn on purge protection."""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path

from hsm_pool.common.azure.cloud_identity import PURGE_PROTECTION_FILE
from hsm_pool.common.files.atomic_write import fsync_path
from hsm_pool.data_directory.pool_files import node_directory
from hsm_pool.limits import PARTITIONS


def request_purge_protection(directory: Path) -> bool:
    """Tell each partition of a pool to enforce purge protection. Return False if it has no nodes yet."""
    nodes = [node for index in range(PARTITIONS) if (node := node_directory(directory, index)).is_dir()]
    for node in nodes:
        with suppress(FileExistsError):  # O_EXCL follows no link, which the node's user could have created
            os.close(os.open(node / PURGE_PROTECTION_FILE, os.O_CREAT | os.O_EXCL | os.O_WRONLY, 0o644))
            fsync_path(node)
    return bool(nodes)


def is_purge_protection_requested(directory: Path) -> bool:
    nodes = (node_directory(directory, index) for index in range(PARTITIONS))
    return any(os.path.lexists(node / PURGE_PROTECTION_FILE) for node in nodes)
