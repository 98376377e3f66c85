"""Where a node finds its firmware repository, even one that is created while the node runs.

A running process cannot extend its Landlock rules. A development repository is therefore in ``policy/``,
which partitions can always read and only the pool's owner can write, and every node has a directory for
images from the start.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final

from hsm_pool.common.settings import FirmwareSettings, NodeSettings, PartitionSettings

DIRECTORY: Final = "firmware"
"""The name of a node's directory for images, and of the development repository in ``policy/``."""
FIRST_ROOT: Final = "metadata/1.root.json"
"""The root metadata that nodes pin, relative to a repository."""


def node_directory(settings: NodeSettings) -> Path:
    if settings.firmware:
        return Path(settings.firmware.directory)
    return Path(settings.data_directory, DIRECTORY)


def development_settings(admission_policy_file: str, partition_directory: str) -> FirmwareSettings:
    """Return a partition's settings for the development repository, which need not exist yet."""
    repository = Path(admission_policy_file).with_name(DIRECTORY)
    images = Path(partition_directory).with_name(DIRECTORY)
    return FirmwareSettings(str(repository), str(repository / FIRST_ROOT), str(images))


def has_repository(settings: PartitionSettings) -> bool:
    return settings.firmware is not None or os.access(settings_of(settings).root_file, os.R_OK)


def is_development(settings: PartitionSettings) -> bool:
    """Return whether the partition uses the development repository, or would if the pool had one."""
    development = development_settings(settings.admission_policy_file, settings.data_directory)
    return settings_of(settings).repository == development.repository


def settings_of(settings: PartitionSettings) -> FirmwareSettings:
    """Return the configured settings, or else those for the development repository."""
    return settings.firmware or development_settings(settings.admission_policy_file, settings.data_directory)
