"""Which key of a full backup is restored, when its parts hold names that differ in case (G1)."""

from __future__ import annotations

import json
from contextlib import nullcontext
from pathlib import Path
from typing import Any

import grpc
import pytest

from hsm_pool.client import backups
from hsm_pool.client.locations import open_location
from hsm_pool.client.pool import Pool
from hsm_pool.errors import InvalidField
from mhsm.backup.v1 import backup_pb2
from mhsm.keys.v1 import keys_pb2
from tests.unit.client.protocol_server import Servers


def part_of_names(_: str, request: Any, __: grpc.ServicerContext) -> Any:
    """Respond as a partition would if the part held the keys that its content lists."""
    if not isinstance(request, backup_pb2.RestoreKeyFromPartRequest):
        return None
    names = request.content.decode().split()
    if request.name in names:
        return backup_pb2.RestoreKeyFromPartResponse(key=keys_pb2.Key(name=request.name))
    others = [name for name in names if name.lower() == request.name.lower()]
    return backup_pb2.RestoreKeyFromPartResponse(other_cases=others)


@pytest.mark.parametrize(
    ("requested", "parts", "restored", "error"),
    [
        ("keys/signer", ["keys/Signer", "keys/signer"], "keys/signer", ""),
        ("keys/signer", ["keys/other", "keys/Signer"], "keys/Signer", ""),
        (
            "keys/SIGNER",
            ["keys/Signer", "keys/signer"],
            "",
            "keys/Signer and keys/signer: give the exact name",
        ),
        ("keys/SIGNER", ["keys/Signer keys/signer"], "", "keys/Signer and keys/signer: give the exact name"),
        ("keys/signer", ["keys/other"], "", "does not hold keys/signer"),
    ],
)
def test_the_exact_name_is_restored_or_the_only_other_case(
    servers: Servers, tmp_path: Path, requested: str, parts: list[str], restored: str, error: str
) -> None:
    (tmp_path / "manifest.json").write_text(json.dumps({"parts": parts}))
    for index, names in enumerate(parts):
        (tmp_path / f"part-{index:05d}").write_text(names)
    servers.script(part_of_names)
    with Pool(servers.connection, "administrator") as pool:
        expected = pytest.raises(InvalidField, match=error) if error else nullcontext()
        with expected:
            found = backups.restore_key(pool, open_location(str(tmp_path)), requested, lambda *_: None)
            assert found.name == restored
