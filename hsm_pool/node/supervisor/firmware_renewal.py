"""Keeps a development firmware repository valid, because a new node or region may need it at any time.

``mhsm firmware renew`` signs in a separate process, so the caller never reads a signing key.
"""

from __future__ import annotations

import subprocess
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Final

from hsm_pool.common.process import interpreter
from hsm_pool.data_directory.pool_files import ADMISSION_POLICY
from hsm_pool.partition.firmware import locations
from hsm_pool.partition.firmware.expiry import expiry_times

_REPOSITORY: Final = Path(ADMISSION_POLICY).with_name(locations.DIRECTORY)
_MARGIN: Final = timedelta(days=3)
_RENEWAL_SECONDS: Final = 30.0


def renew_if_due(directory: Path) -> str:
    """Renew the pool's development repository if it expires soon. Return why that failed, or ""."""
    repository = directory / _REPOSITORY
    if not _expires_soon(repository):
        return ""
    command = interpreter.module_command("hsm_pool.cli", "firmware", "renew")
    command += [f"--repository={repository}", f"--data-dir={directory}"]
    try:
        subprocess.run(command, capture_output=True, text=True, timeout=_RENEWAL_SECONDS, check=True)
    except subprocess.CalledProcessError as error:
        return str(error.stderr or error).partition("\n")[0].removeprefix("mhsm: ")
    except (subprocess.TimeoutExpired, OSError) as error:
        return str(error)
    return ""


def _expires_soon(repository: Path) -> bool:
    """The snapshot and targets metadata need no check, because they are renewed with the timestamp."""
    times = expiry_times(repository)
    if not times:
        return False  # there is no repository, or mhsm status reports its damage
    return min(times["root"], times["timestamp"]) < (datetime.now(UTC) + _MARGIN).timestamp()
