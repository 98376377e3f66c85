"""Keeps what the other nodes' agents report about their disks.

The versions are stored, so that an agent can find out that its disk is an older copy (guarantee G1). This
needs neither the pool's keys nor etcd, because the agent asks before its etcd member starts.
"""

from __future__ import annotations

import json
import threading
from contextlib import suppress
from pathlib import Path
from typing import Final

import structlog

from hsm_pool.common.files import json_files
from hsm_pool.common.files.atomic_write import write_atomically
from hsm_pool.common.health.disk_reports import DiskReport, DiskVersion
from hsm_pool.partition.deadline import boot_time

_log = structlog.get_logger()
_REPORT_SECONDS: Final = 15.0
"""How long a report counts. An agent repeats it while the disk is lost."""


class PeerDisks:
    """Thread-safe."""

    def __init__(self, directory: Path) -> None:
        self._file = directory / "peer-disks.json"
        self._lock = threading.Lock()
        self._reports: dict[int, tuple[float, DiskReport]] = {}
        self._versions: dict[int, DiskVersion] = {}
        try:
            stored = dict(json_files.read(self._file))
            self._versions = {int(index): DiskVersion.parse(version) for index, version in stored.items()}
        except FileNotFoundError:
            pass
        except (OSError, ValueError, TypeError):  # the agents report again after the next write
            _log.warning("ignoring a damaged file", file=self._file.name)

    def record(self, index: int, report: DiskReport) -> DiskVersion:
        """Return the highest version that node ``index`` has reported, including this one."""
        with self._lock:
            self._reports[index] = (boot_time() + _REPORT_SECONDS, report)
            known = self._versions.get(index, DiskVersion())
            if report.version <= known:
                return known
            self._versions[index] = report.version
            with suppress(OSError):  # this node's full disk must not keep another node from starting
                write_atomically(self._file, json.dumps(self._versions).encode())
            return report.version

    def recent(self) -> dict[int, DiskReport]:
        with self._lock:
            now = boot_time()
            return {index: report for index, (until, report) in self._reports.items() if now < until}
