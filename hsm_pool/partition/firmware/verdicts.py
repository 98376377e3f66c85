"""Records which code has passed or failed a check on this node, so that the result survives a restart."""

from __future__ import annotations

import json
from pathlib import Path

from hsm_pool.common import logs
from hsm_pool.common.files import json_files
from hsm_pool.common.files.atomic_write import write_atomically
from hsm_pool.partition.firmware.failures import Failure

_ENTRIES_MAX = 256
_PASSED = "PASSED"


class Verdicts:
    """A map from measurements to results. Only the partition uses it. If it is lost, code is tested again."""

    def __init__(self, directory: Path) -> None:
        self._file = directory / "verdicts.json"

    def has_passed(self, measurement: bytes) -> bool:
        return self._read().get(measurement.hex()) == _PASSED

    def failure(self, measurement: bytes) -> Failure | None:
        name = self._read().get(measurement.hex(), _PASSED)
        if name == _PASSED:
            return None
        return Failure.__members__.get(str(name), Failure.FAULTY)  # newer code may have more checks

    def record(self, measurement: bytes, failure: Failure | None) -> None:
        """Store a result, where None means that the code passed. A write error is only logged."""
        entries = self._read()
        entries[measurement.hex()] = failure.name if failure else _PASSED
        newest = dict(list(entries.items())[-_ENTRIES_MAX:])
        try:
            write_atomically(self._file, json.dumps(newest).encode())
        except OSError as error:
            logs.ProblemLogger().error(
                "firmware state cannot be written", what="verdict", reason=error.strerror
            )

    def _read(self) -> dict[str, object]:
        try:
            return dict(json_files.read(self._file))
        except (OSError, ValueError, TypeError):
            return {}
