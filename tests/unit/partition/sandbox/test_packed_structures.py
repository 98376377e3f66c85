"""Packed structures passed to the kernel declare their layout, as Python 3.14 and later expect."""

from __future__ import annotations

import ctypes

from hsm_pool.partition.sandbox import landlock


def test_packed_structures_declare_their_layout() -> None:
    kinds = [kind for kind in vars(landlock).values() if isinstance(kind, type(ctypes.Structure))]
    packed = [kind for kind in kinds if hasattr(kind, "_pack_")]
    assert [ctypes.sizeof(kind) for kind in packed] == [12]
    assert [getattr(kind, "_layout_", None) for kind in packed] == ["ms"]
