"""Two commands that concurrently activate or unlock a pool with its development officers."""

from __future__ import annotations

from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from types import SimpleNamespace
from typing import Any, Self

import pytest

from hsm_pool.tools.development import development_officers, new_officers
from mhsm.enclave.v1 import enclave_pb2


class _Pool:
    """Serves after the shares of a ceremony were submitted, but gets its lease a few requests later."""

    def __init__(self) -> None:
        self.begun: list[str] = []
        self.serves = False
        self.requests_without_lease = 10

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        pass

    def partition_status(self, _: int) -> Any:
        state = (
            enclave_pb2.PARTITION_STATE_SERVING if self.serves else enclave_pb2.PARTITION_STATE_PROVISIONED
        )
        if self.serves:
            self.requests_without_lease -= 1
        return SimpleNamespace(state=state, fresh=self.requests_without_lease < 0)

    def choose_partition(self) -> int:
        return 0

    def get_ceremony(self, _: int) -> None:
        return None

    def download_security_domain(self, *_: object, **__: object) -> Any:
        self.begun.append("activation")
        return SimpleNamespace(security_domain_file=b"domain")

    def init_recovery(self, _: int) -> None:
        self.begun.append("recovery")

    def submit(self, *_: object) -> None:
        self.serves = True


@pytest.mark.parametrize("hold", [development_officers.activate, development_officers.unlock])
def test_the_second_concurrent_command_finds_the_ceremony_done(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, hold: Callable[[Path], None]
) -> None:
    """Otherwise it would cancel the first one's ceremony, and mix the certificates and keys of both."""
    pool = _Pool()
    stub = SimpleNamespace(self_signed_certificate=lambda *_: b"", save_private_key=lambda _: b"")
    monkeypatch.setattr(development_officers, "officers", stub)
    monkeypatch.setattr(new_officers, "rsa", SimpleNamespace(generate_private_key=lambda *_: None))
    monkeypatch.setattr(development_officers, "Pool", SimpleNamespace(connect=lambda *_: pool))
    monkeypatch.setattr(development_officers, "_certificate", lambda *_: b"")
    monkeypatch.setattr(development_officers, "_submit", pool.submit)
    (tmp_path / development_officers.DIRECTORY).mkdir()
    with ThreadPoolExecutor(2) as threads:
        list(threads.map(hold, [tmp_path] * 2))
    assert len(pool.begun) == 1
