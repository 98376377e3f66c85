"""A full restore that cannot be finished."""

from __future__ import annotations

import json
from pathlib import Path
from types import SimpleNamespace
from typing import Any, cast

import pytest

from hsm_pool.client import backups
from hsm_pool.client.calls import Call
from hsm_pool.client.locations import open_location
from hsm_pool.client.pool import Pool
from hsm_pool.errors import InvalidField
from mhsm.backup.v1 import backup_pb2


def test_a_pool_serves_again_when_a_part_is_missing(tmp_path: Path) -> None:
    """The pool serves no key while parts are staged, and a remote caller cannot cancel the restore."""
    (tmp_path / "manifest.json").write_text(json.dumps({"backup_id": "b", "parts": []}))
    (tmp_path / "part-00000").write_text("the first of two")
    restore = backup_pb2.Restore(phase=backup_pb2.RESTORE_PHASE_CANCELLED, restore_id="r", parts=2)

    def handle(call: Call[Any]) -> Any:
        return call.parse(respond(call.request))

    def respond(request: Any) -> Any:
        match request:
            case backup_pb2.CheckRestoreRequest():
                return backup_pb2.CheckRestoreResponse()
            case backup_pb2.GetRestoreRequest():
                return backup_pb2.GetRestoreResponse(restore=restore)
            case backup_pb2.StartRestoreRequest():
                restore.phase = backup_pb2.RESTORE_PHASE_STAGING
                return backup_pb2.StartRestoreResponse(restore=restore)
            case backup_pb2.StageRestorePartRequest():
                restore.staged_parts.append(request.index)
                return backup_pb2.StageRestorePartResponse(restore=restore)
            case backup_pb2.CancelRestoreRequest():
                restore.phase = backup_pb2.RESTORE_PHASE_CANCELLED
                return backup_pb2.CancelRestoreResponse(restore=restore)
        raise AssertionError(request)

    pool = cast("Pool", SimpleNamespace(call=handle))
    with pytest.raises(InvalidField, match="part-00001 is missing"):
        backups.restore(pool, open_location(str(tmp_path)), lambda *_: None)
    assert restore.staged_parts == [0]
    assert restore.phase == backup_pb2.RESTORE_PHASE_CANCELLED
