"""Writes the files that make a pool a region, and deletes the state of a region that is lost."""

from __future__ import annotations

import filecmp
import shutil
from pathlib import Path
from typing import Final

from hsm_pool.common.azure import firewall, region
from hsm_pool.common.azure.azure_policy import pool_policy
from hsm_pool.common.files import json_files, spare_files
from hsm_pool.common.files.atomic_write import remove_durably, write_atomically
from hsm_pool.data_directory.pool_files import ADMISSION_POLICY, OWNER_ROOT, PLATFORM_ROOT

_POLICIES: Final = Path(ADMISSION_POLICY).parent
REGION_FILE: Final = _POLICIES / region.FILE
_STATE: Final = (
    *(f"nodes/*/{name}" for name in ("partition", "store", "audit", "*.replaced-*")),
    *(f"nodes/*/{name}.json" for name in ("admission", "store-member")),
    *(f"fabric/{name}" for name in ("journal*", "status.json")),
)


def pin(pool: Path, name: str, other: Path, other_name: str, *, is_primary: bool) -> None:
    """Make ``pool`` the region ``name``, which trusts the attestation roots of the pool in ``other``."""
    content = region.Region(
        name=name,
        is_primary=is_primary,
        other_name=other_name,
        other_platform_root=(other / PLATFORM_ROOT).read_text(),
        other_owner_root=(other / OWNER_ROOT).read_text(),
    )
    spare_files.write(pool / REGION_FILE, content.encode(), 0o644)


def set_leaving(pool: Path, *, is_leaving: bool) -> None:
    """While a region is leaving it accepts no write, so the last count of its changes stays true."""
    mark = pool / _POLICIES / region.LEAVING_FILE
    if not is_leaving:
        remove_durably(mark)
    elif not mark.exists():
        write_atomically(mark, b"", 0o644)


def copy_policies(primary: Path, extension: Path) -> None:
    """Give the extension the primary's admission policy, network rules and Azure Policy assignments."""
    with_spares = (*spare_files.copies(Path(ADMISSION_POLICY)), *spare_files.copies(Path(firewall.FILE)))
    for name in (*(file.name for file in with_spares), pool_policy.FILE):
        source = spare_files.find(primary / _POLICIES / name)
        copy = extension / _POLICIES / name
        if source is None or not source.exists():
            copy.unlink(missing_ok=True)
        elif not (copy.exists() and filecmp.cmp(source, copy, shallow=False)):  # cached until either changes
            write_atomically(copy, json_files.read_content(source), 0o644)


def erase(pool: Path) -> None:
    """Delete the data of a stopped region, but not its identities, settings, firmware and logs."""
    for pattern in _STATE:
        for path in list(pool.glob(pattern)):
            if path.is_dir() and not path.is_symlink():
                shutil.rmtree(path)
            else:
                path.unlink()
