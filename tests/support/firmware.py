"""Releases firmware, including faulty firmware, and reads which version a pool runs."""

from __future__ import annotations

import json
import shutil
from datetime import timedelta
from pathlib import Path
from unittest.mock import patch

from hsm_pool.common.files.file_locks import try_lock
from hsm_pool.tools import firmware_repository
from tests.support.running_pool import ROOT, mhsm, until


def edited_sources(directory: Path, name: str, old: str, new: str) -> Path:
    """Copy this tree into ``directory``, with one replacement in the file ``name``."""
    sources = directory / "sources"
    for package in ("hsm_pool", "security_domain", "proto"):
        shutil.copytree(ROOT / package, sources / package, ignore=shutil.ignore_patterns("__pycache__"))
    text = (sources / name).read_text()
    assert text.count(old) == 1
    (sources / name).write_text(text.replace(old, new))
    return sources


def expire(repository: Path, keys: Path) -> None:
    """Sign all metadata of a repository again, as of 400 days ago."""
    past = firmware_repository._now() - timedelta(days=400)
    offline = list(keys.glob("offline-*"))
    opened = firmware_repository.Repository(repository)
    with (
        try_lock(repository),
        patch.multiple(firmware_repository, _now=lambda: past, RENEWED_BEFORE=timedelta(days=800)),
    ):
        opened.renew_root(offline)
        opened.renew(keys / "timestamp.key", keys / "snapshot.key", offline)


def release(pool: Path, *options: str) -> int:
    return json.loads(mhsm("firmware", "release", "--json", "--data-dir", str(pool), *options).stdout)[
        "version"
    ]


def versions(pool: Path) -> list[int]:
    """Return the firmware version of each partition, once all of them respond."""

    def attempt() -> list[int] | None:
        document = json.loads(mhsm("fabric", "status", "--json", "--data-dir", str(pool), check=False).stdout)
        found = [entry["firmware_version"] for entry in document["partitions"]]
        return None if None in found else found

    return until(attempt, 60, "a response from every partition")
