"""Every stored file of a newer format is rejected with a version error, whatever else changed in it."""

from __future__ import annotations

import json
import zlib
from collections.abc import Callable
from pathlib import Path

import pytest

from fabric_controller import settings as fabric_settings
from fabric_controller.journal import Journal
from hsm_pool.client.connection import load_connection
from hsm_pool.client.data_directory import pool_settings
from hsm_pool.partition.audit.files import Header
from hsm_pool.partition.audit.proof import Proof
from hsm_pool.partition.audit.witness import read_peers
from hsm_pool.partition.backup import bundle
from hsm_pool.tools.ceremony_runner.verification import verify
from security_domain import container
from security_domain.encoding import canonical
from security_domain.versions import other_version


def written(path: Path, octets: bytes) -> Path:
    path.write_bytes(octets)
    return path


def journal(place: Path, octets: bytes) -> Journal:
    """Open a journal whose newest entry is one of another version."""
    written(place / "journal", f"{zlib.crc32(octets):08x} ".encode() + octets + b"\n")
    return Journal(place, range(3))


READERS: dict[str, tuple[str | int, Callable[[Path, bytes], object]]] = {
    "pool": (7, lambda place, octets: pool_settings(written(place / "pool.json", octets).parent)),
    "connection": (2, lambda place, octets: load_connection(written(place / "connection.json", octets))),
    "security domain": ("mhsm-security-domain/2", lambda _, octets: container.parse(octets)),
    "backup": ("mhsm-backup/2", lambda _, octets: bundle.open_manifest(octets, "pool", lambda _: None)),
    "key backup": (
        "mhsm-key-backup/2",
        lambda _, octets: bundle.open_key_backup(octets, "p", lambda _: None),
    ),
    "transcript": ("mhsm-ceremony-transcript/2", lambda _, octets: verify(octets)),
    "audit log": (2, lambda _, octets: Header.parse(octets, "records-0.jsonl")),
    "audit witness": (2, lambda place, octets: read_peers(written(place / "peers.json", octets))),
    "audit proof": (2, lambda _, octets: Proof.parse(octets)),
    "controller's settings": (2, lambda _, octets: fabric_settings.parse(octets.decode())),
    "controller's journal": (2, journal),
}


@pytest.mark.parametrize("name", READERS)
def test_a_newer_file_format_is_rejected_with_a_version_error(name: str, tmp_path: Path) -> None:
    newer, read = READERS[name]
    with pytest.raises(
        Exception, match=r"made by a newer version: format \d, this program knows up to \d; use"
    ):
        read(tmp_path, canonical({"format": newer, "unknown": "member"}))


def test_older_and_newer_format_versions_are_distinguished() -> None:
    assert "older version: format 4" in (other_version(4, 5) or "")
    assert "newer version: format 10" in (other_version("mhsm-backup/10", "mhsm-backup/9") or "")
    for same_or_none in (5, "5", None, 5.5, True, "mhsm-backup/6", [5], -6):
        assert other_version(same_or_none, 5) is None
    for same_or_none in ("mhsm-backup/1", "other/2", "mhsm-backup", "mhsm-backup/", "mhsm-backup/x", 2, None):
        assert other_version(same_or_none, "mhsm-backup/1") is None
    assert "newer" in (other_version(json.loads("1" + "0" * 30), 5) or "")
