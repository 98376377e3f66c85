"""Attribute encodings of each p11-kit release, and the limits on nested ones (G8)."""

from __future__ import annotations

import random
import struct
from typing import TypeAlias

import pytest

from hsm_pool.pkcs11.constants import Attribute, ReturnValue
from hsm_pool.pkcs11.encoding import ITEMS_MAX, TEMPLATES, Malformed, Reader, encode, length_prefixed
from hsm_pool.pkcs11.refusals import Refused

Buffers: TypeAlias = "list[tuple[int, int | Buffers | None]]"
"""Attribute types, each with a buffer size, the buffers of a template, or None for a NULL pointer."""
ATTRIBUTE_BYTES = 24
IBM_RESTRICTABLE, IBM_KEYTYPE, IBM_KYBER_KEYFORM = 0x80010001, 0x80010005, 0x800D0009


def size_of(buffer: int | Buffers | None) -> int:
    return ATTRIBUTE_BYTES * len(buffer) if isinstance(buffer, list) else buffer or 0


def encode_buffers(buffers: Buffers, release: str) -> bytes:
    """Encode fA as the client of that p11-kit release does."""
    encoded = struct.pack(">I", len(buffers))
    for kind, buffer in buffers:
        encoded += struct.pack(">II", kind, size_of(buffer))
        if kind in TEMPLATES and (release == "0.25.5" or (release == "0.26" and buffer is not None)):
            encoded += encode_buffers(buffer if isinstance(buffer, list) else [], release)
    return encoded


def random_buffers(chosen: random.Random, depth: int, empty: Buffers | None) -> Buffers:
    buffers: Buffers = []
    for _ in range(chosen.randint(1, 4)):
        if depth < 2 and chosen.random() < 0.5:
            inner = chosen.choice([empty, random_buffers(chosen, depth + 1, empty)])
            buffers.append((chosen.choice(sorted(TEMPLATES)), inner))
        else:
            buffers.append((chosen.choice([Attribute.CLASS, Attribute.LABEL]), chosen.choice([None, 8])))
    return buffers


def nested(kind: int, inner: bytes) -> bytes:
    """Return a template with one attribute."""
    return struct.pack(">IIBI", 1, kind, 1, ATTRIBUTE_BYTES) + inner


@pytest.mark.parametrize(("release", "version"), [("0.24", 0), ("0.25.3", 1), ("0.25.5", 1), ("0.26", 2)])
def test_template_buffers_of_each_release_are_decoded(release: str, version: int, seed: int) -> None:
    chosen = random.Random(seed)
    for _ in range(300):
        buffers = random_buffers(chosen, 0, chosen.choice([None, []]))
        (wanted,) = Reader(encode_buffers(buffers, release), version=version).values(["fA"])
        assert wanted == [(kind, size_of(buffer)) for kind, buffer in buffers]


@pytest.mark.parametrize(
    ("version", "kind", "encoded", "value"),
    [
        (0, Attribute.DERIVE_TEMPLATE, length_prefixed(b"memory"), b"memory"),
        (1, Attribute.DERIVE_TEMPLATE, encode(["aA"], [[(Attribute.SIGN, True)]]), {Attribute.SIGN: True}),
        (2, Attribute.DERIVE_TEMPLATE, bytes(4), {}),
        (0, Attribute.DESTROYABLE, length_prefixed(b"\0"), False),
        (2, Attribute.DESTROYABLE, length_prefixed(b"\1"), True),
        (0, IBM_RESTRICTABLE, length_prefixed(b"\1"), b"\1"),
        (1, IBM_RESTRICTABLE, b"\1", True),
        (1, IBM_KEYTYPE, struct.pack(">Q", 7), 7),
        (1, IBM_KYBER_KEYFORM, length_prefixed(bytes(8)), bytes(8)),
        (2, IBM_KYBER_KEYFORM, struct.pack(">Q", 7), 7),
    ],
)
def test_attribute_values_are_decoded_by_client_version(
    version: int, kind: int, encoded: bytes, value: object
) -> None:
    assert Reader(nested(kind, encoded), version=version).values(["aA"]) == [{kind: value}]


def test_nesting_depth_and_total_item_count_are_limited() -> None:
    deep_template, deep_buffers = bytes(4), bytes(4)
    for _ in range(2000):
        deep_template = nested(Attribute.DERIVE_TEMPLATE, deep_template)
        deep_buffers = struct.pack(">III", 1, Attribute.WRAP_TEMPLATE, ATTRIBUTE_BYTES) + deep_buffers
    full = encode(["aA"], [[(Attribute.SIGN, True)] * ITEMS_MAX])
    wide_buffers = encode_buffers([(Attribute.WRAP_TEMPLATE, [(Attribute.LABEL, 8)] * ITEMS_MAX)], "0.26")
    for code, encoded in (
        ("aA", deep_template),
        ("fA", deep_buffers),
        ("aA", nested(Attribute.WRAP_TEMPLATE, full)),
        ("fA", wide_buffers),
    ):
        with pytest.raises(Refused) as refused:
            Reader(encoded, version=2).values([code])
        assert refused.value.value is ReturnValue.ARGUMENTS_BAD


def test_corrupted_nested_encodings_raise_only_typed_errors(seed: int) -> None:
    chosen = random.Random(seed)
    template = encode(["aA"], [[(Attribute.DESTROYABLE, False), (Attribute.ALLOWED_MECHANISMS, [1, 2])]])
    rejected = 0
    for _ in range(3000):
        code, valid = chosen.choice(
            [
                ("fA", encode_buffers(random_buffers(chosen, 0, None), chosen.choice(["0.25.5", "0.26"]))),
                ("aA", nested(chosen.choice(sorted(TEMPLATES)), template)),
            ]
        )
        corrupted, at = bytearray(valid), chosen.randrange(len(valid))
        corrupted[at : at + chosen.randrange(5)] = chosen.randbytes(chosen.randrange(5))
        try:
            Reader(bytes(corrupted), version=chosen.randrange(4)).values([code])
        except (Malformed, Refused):
            rejected += 1
    assert rejected
