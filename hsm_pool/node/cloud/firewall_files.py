"""Gives each pool the network rules of its Managed HSM. See :mod:`hsm_pool.common.azure.firewall`."""

from __future__ import annotations

import errno
from collections.abc import Mapping
from pathlib import Path
from typing import Any, Final

from hsm_pool.cloud.resource_manager import state
from hsm_pool.cloud.resource_manager.supervisor_wait import await_supervisor
from hsm_pool.common.azure import firewall
from hsm_pool.common.azure.firewall import Firewall
from hsm_pool.common.files import spare_files
from hsm_pool.data_directory.pool_files import ADMISSION_POLICY

_FILE: Final = Path(ADMISSION_POLICY).with_name(firewall.FILE)


class FirewallFiles:
    """The only writer of the files. Not thread-safe."""

    def __init__(self) -> None:
        self._written: dict[Path, tuple[Firewall, str]] = {}

    def update(self, directory: Path, settings: Mapping[str, Any], instance_id: str = "") -> Firewall:
        """Bring a pool's file up to date with ``ManagedHsm.written``, and return the rules in that file.

        Raises:
            OSError: The file could not be written.
        """
        if not directory.is_dir():
            return Firewall()  # the new pool calls await_file before it starts
        wanted = state.firewall_of(settings)
        file = directory / _FILE
        is_lost = wanted != Firewall() and not spare_files.both_exist(file)
        if is_lost or self._written.get(directory) != (wanted, instance_id):
            if wanted == Firewall():
                spare_files.remove(file)
            else:
                file.parent.mkdir(mode=0o711, exist_ok=True)
                spare_files.write(file, wanted.encode(), 0o644)
            self._written[directory] = wanted, instance_id
        return wanted


def await_file(directory: Path, settings: Mapping[str, Any]) -> None:
    """Wait until a new pool has its network rules, if there are any, or raise OSError."""
    if state.firewall_of(settings) != Firewall() and not await_supervisor((directory / _FILE).exists):
        raise OSError(errno.ETIMEDOUT, "the supervisor did not write the network rules")
