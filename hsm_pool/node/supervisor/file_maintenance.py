"""The supervisor's periodic work on a running pool's files."""

from __future__ import annotations

import time
from pathlib import Path

from hsm_pool.common import logs
from hsm_pool.node.files import inventory, table
from hsm_pool.node.supervisor import firmware_renewal
from hsm_pool.node.supervisor.admission_policy_spare import AdmissionPolicySpare

_INVENTORY_SECONDS = 5.0
_RENEWAL_CHECK_SECONDS = 5.0
_RENEWAL_RETRY_SECONDS = 600.0

_log = logs.ProblemLogger()


class FileMaintenance:
    """Call the methods in every iteration of the supervisor's loop. They skip work that is not due."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._next_inventory_at = 0.0
        self._next_renewal_at = 0.0
        self._is_extension = table.is_extension(directory)
        self._policy_spare = AdmissionPolicySpare(directory)

    def update_policy_directory(self) -> None:
        if self._is_extension:
            return  # it gets its admission policy and firmware repository from the primary
        self._policy_spare.update()
        if time.monotonic() >= self._next_renewal_at:
            self._next_renewal_at = time.monotonic() + _RENEWAL_CHECK_SECONDS
            if failure := firmware_renewal.renew_if_due(self._directory):
                _log.warning("the development firmware repository was not renewed", reason=failure)
                self._next_renewal_at += _RENEWAL_RETRY_SECONDS

    def update_inventory(self) -> None:
        if time.monotonic() >= self._next_inventory_at:
            self._next_inventory_at = time.monotonic() + _INVENTORY_SECONDS
            inventory.record_cloud_state(self._directory)
