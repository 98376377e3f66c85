"""Creates the firmware repository of a pool that has development officers.

Its signing keys are stored beside the officers' keys. Like those, they are hidden from the pool's processes,
but not from a user who can read the data directory. Only ``mhsm firmware`` commands read them.
"""

from __future__ import annotations

import shutil
import tempfile
from pathlib import Path
from typing import Final

from hsm_pool.client.region_files import RegionFiles
from hsm_pool.common.files.atomic_write import fsync_path
from hsm_pool.common.files.moved_directory import is_same_file
from hsm_pool.data_directory import cloud_settings
from hsm_pool.node.provisioning import pool_firmware
from hsm_pool.node.provisioning.pool_firmware import DEVELOPMENT_REPOSITORY
from hsm_pool.partition.firmware.locations import FIRST_ROOT
from hsm_pool.tools.development import development_officers
from hsm_pool.tools.firmware_repository import Repository, generate_keys

KEYS: Final = Path(development_officers.DIRECTORY, "firmware-keys")


def primary_of(directory: Path) -> Path:
    """Return the pool that owns the repository: ``directory``, or its primary if it is an extension."""
    link = directory / DEVELOPMENT_REPOSITORY
    return link.resolve().parents[1] if link.is_symlink() else directory


def is_available(directory: Path) -> bool:
    """Return whether the pool has a development repository, or can get one."""
    repository = pool_firmware.repository_of(directory)
    if repository is None:
        return development_officers.has_domain(directory)
    return is_same_file(repository, directory / DEVELOPMENT_REPOSITORY)


def create_if_missing(directory: Path) -> bool:
    """Give the pool and its extension a development repository, and return whether it is new.

    The pool may be running. It is safe to call this again after an interruption.
    """
    repository = pool_firmware.create_development_directory(directory)
    is_new = not (repository / FIRST_ROOT).exists() and pool_firmware.repository_of(directory) is None
    if is_new:
        keys = directory / KEYS
        shutil.rmtree(keys, ignore_errors=True)  # of an interrupted attempt; no partition trusts them
        keys.mkdir(mode=0o700)
        generate_keys(keys)
        fsync_path(keys.parent)
        with tempfile.TemporaryDirectory(dir=repository) as building:
            Repository.create(Path(building), keys)
            for name in ("targets", "metadata"):  # in this order, because partitions look for the root
                Path(building, name).replace(repository / name)
        fsync_path(repository)
        fsync_path(repository.parent)
    cloud = cloud_settings.load(directory)
    first_pool = directory.resolve().parents[1] if cloud.hosted else directory
    for region in (directory, RegionFiles(first_pool, cloud.hsm_name).extension):
        if (region / DEVELOPMENT_REPOSITORY).exists():
            pool_firmware.use_development_repository(region)
    return is_new
