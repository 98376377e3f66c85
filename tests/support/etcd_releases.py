"""The binaries of ``scripts/setup etcd-versions``."""

from __future__ import annotations

import pytest

from tests.support.running_pool import ROOT


def etcd(minor: str) -> str:
    binary = ROOT / ".programs/etcd-versions" / minor / "usr/bin/etcd"
    if not binary.is_file():
        pytest.skip("run scripts/setup etcd-versions")
    return str(binary)
