"""Packed structures passed to the kernel declare their layout, as Python 3.14 and later expect."""

from __future__ import annotations

import ctypes
from types import ModuleType

import pytest

import fabric_controller.landlock
import hsm_pool.partition.sandbox.landlock


@pytest.mark.parametrize("module", [fabric_controller.landlock, hsm_pool.partition.sandbox.landlock])
def test_packed_structures_declare_their_layout(module: ModuleType) -> None:
    kinds = [kind for kind in vars(module).values() if isinstance(kind, type(ctypes.Structure))]
    packed = [kind for kind in kinds if hasattr(kind, "_pack_")]
    assert [ctypes.sizeof(kind) for kind in packed] == [12]
    assert [getattr(kind, "_layout_", None) for kind in packed] == ["ms"]
