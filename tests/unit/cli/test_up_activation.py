"""mhsm up --activate begins the activation of a new pool before all partitions have started."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from hsm_pool.cli.pool.up import up_command
from hsm_pool.tools.development import development_officers
from mhsm.enclave.v1.enclave_pb2 import PARTITION_STATE_LOCKED as LOCKED
from mhsm.enclave.v1.enclave_pb2 import PARTITION_STATE_PROVISIONED as PROVISIONED
from mhsm.enclave.v1.enclave_pb2 import PARTITION_STATE_SERVING as SERVING


@pytest.mark.parametrize(
    ("first", "expected"),
    [(PROVISIONED, ["activate", "wait"]), (SERVING, ["wait"]), (LOCKED, ["wait", "unlock"])],
)
def test_only_an_activation_begins_before_the_other_partitions_are_ready(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, first: Any, expected: list[str]
) -> None:
    steps: list[str] = []

    def await_all() -> list[Any]:
        steps.append("wait")
        return [first] * 3

    def activate(_directory: Path, _generated: None, await_others: Callable[[], object]) -> list[Any]:
        steps.append("activate")
        await_others()
        return [SERVING] * 3

    def unlock(_directory: Path, _failed_node: None) -> list[Any]:
        steps.append("unlock")
        return [SERVING] * 3

    monkeypatch.setattr(development_officers, "activate", activate)
    monkeypatch.setattr(development_officers, "unlock", unlock)
    monkeypatch.setattr(development_officers, "has_domain", lambda _: True)
    states = up_command._activate_or_unlock(tmp_path, [first], None, await_all, as_json=True)
    assert steps == expected
    assert states == [SERVING] * 3
