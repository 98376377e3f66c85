"""Seeded mutations of inputs, for the quick tests and as an addition to libFuzzer's own.

Byte-level changes rarely keep a document well formed, and rarely build the long repetitions that expose
super-linear time. So these mutations also repeat substrings, and replace values inside JSON and DER.
"""

from __future__ import annotations

import base64
import json
import random
import re
from collections.abc import Iterator
from typing import Any

_PUNCTUATION = b" \t\r\n\0\"'\\/,;+=.:-_%[]{}<>#09Aa\x7f\x80\xff"
_JSON_VALUES = (
    *("null", "true", "false", "0", "-1", "1.5", "1e999", "NaN", '""', '" "', "[]", "{}", "[[]]", "[{}]"),
    *("[null]", "[1]", '[""]', '{"":null}', '{"a":1}', r'"\ud800"', r'"\u0000"', r'"\u00df\u0130\u00b2"'),
    *(str(2**bits + offset) for bits in (31, 32, 63, 64) for offset in (-1, 0)),
    *("9" * digits for digits in (12, 400, 5000)),
    *("[" * depth + "]" * depth for depth in (300, 900, 5000)),
    *('{"a":' * depth + "1" + "}" * depth for depth in (300, 900)),
)
_DER_VALUES = (b"", b"\0", b"\xff", b"\x7f\xff\xff\xff", b"\x01" * 300)
_PLACEHOLDER = "value to be replaced"
_BASE64 = re.compile(rb"[A-Za-z0-9+/_\n-]{24,}={0,2}")
_CONSTRUCTED, _OCTET_STRING, _SEQUENCE = 0x20, 0x04, 0x30


def mutate(data: bytes, chance: random.Random, bytes_max: int) -> bytes:
    """Return a changed input of at most ``bytes_max`` bytes."""
    changed = None
    if chance.random() < 0.7:
        changed = _in_json(data, chance, bytes_max) or _in_der(data, chance, bytes_max)
    if changed is None and chance.random() < 0.4:
        changed = _in_base64(data, chance, bytes_max)
    return (_in_bytes(data, chance, bytes_max) if changed is None else changed)[:bytes_max]


def _in_bytes(data: bytes, chance: random.Random, bytes_max: int) -> bytes:
    start = chance.randint(0, len(data))
    end = min(len(data), start + chance.choice((1, 1, 2, 4, 16, 64)))
    character = bytes([chance.choice(_PUNCTUATION)])
    match chance.randrange(6):
        case 0:
            return data[:start]
        case 1:
            return data[:start] + data[end:]
        case 2:
            return data[:start] + chance.randbytes(end - start) + data[end:]
        case 3:
            return data[:start] + character + data[chance.choice((start, end)) :]
    # A long repetition, often followed by a character that makes the match fail.
    unit = chance.choice((data[start:end] or character, character))
    bytes_left = max(0, bytes_max - len(data) - 1) // chance.choice((1, 8, 64, 512))
    last = chance.choice((b"", bytes([chance.choice(_PUNCTUATION)])))
    return data[:start] + unit * (bytes_left // len(unit)) + last + data[start:]


def _in_base64(data: bytes, chance: random.Random, bytes_max: int) -> bytes | None:
    """Change what one run of base64 encodes."""
    runs = list(_BASE64.finditer(data))
    if not runs:
        return None
    run = chance.choice(runs)
    try:
        decoded = base64.b64decode(run[0] + b"==", altchars=b"-_")
    except ValueError:
        return None
    changed = mutate(decoded, chance, max(len(decoded), (bytes_max - len(data)) // 2))
    if any(character in run[0] for character in b"+/=\n"):
        encoded = b"\n" + base64.encodebytes(changed) if b"\n" in run[0] else base64.b64encode(changed)
    else:
        encoded = base64.urlsafe_b64encode(changed).rstrip(b"=")
    return data[: run.start()] + encoded + data[run.end() :]


def _in_json(data: bytes, chance: random.Random, bytes_max: int) -> bytes | None:
    """Replace, remove or repeat one value. The result is canonical JSON, which some parsers require."""
    try:
        holder = [json.loads(data)]
        container, key = chance.choice(list(_slots(holder)))
        value, action = container[key], chance.random()
        bytes_left = max(64, bytes_max - len(data))
        if action < 0.1 and container is not holder:
            del container[key]
        elif action < 0.5 and isinstance(value, str):
            container[key] = mutate(value.encode(), chance, len(value) + bytes_left // 2).decode(
                errors="replace"
            )
        elif action < 0.5 and isinstance(value, list):
            container[key] = value * (bytes_left // len(json.dumps(value)) // chance.choice((1, 8, 64)))
        else:
            container[key] = _PLACEHOLDER
        text = json.dumps(holder[0], sort_keys=True, separators=(",", ":"))
    except (ValueError, RecursionError):
        return None
    return text.replace(f'"{_PLACEHOLDER}"', chance.choice(_JSON_VALUES)).encode()


def _slots(container: Any) -> Iterator[tuple[Any, Any]]:
    """Yield (container, key) for the values in a JSON document; of a list, for its first items."""
    for key in container if isinstance(container, dict) else range(min(len(container), 8)):
        yield container, key
        if isinstance(container[key], dict | list):
            yield from _slots(container[key])


def _in_der(data: bytes, chance: random.Random, bytes_max: int) -> bytes | None:
    """Change one element of a DER structure, and keep all lengths around it correct."""
    elements = _der_elements(data) if data[:1] == bytes([_SEQUENCE]) else None
    return _changed_der(elements, chance, max(64, bytes_max - len(data) - 64)) if elements else None


def _changed_der(elements: list[tuple[int, bytes]], chance: random.Random, bytes_left: int) -> bytes:
    index = chance.randrange(len(elements))
    tag, content = elements[index]
    nested = tag & _CONSTRUCTED or (tag == _OCTET_STRING and content[:1] == bytes([_SEQUENCE]))
    children = _der_elements(content) if nested else None
    if children and chance.random() < 0.93:
        changed = _der(tag, _changed_der(children, chance, bytes_left))
    else:
        original = _der(tag, content)
        changed = chance.choice(
            (
                b"",
                original * (1 + bytes_left // len(original) // chance.choice((1, 8, 64, 512))),
                _der(chance.randrange(0x32), content),
                _der(tag, chance.choice(_DER_VALUES)),
                _der(tag, _in_bytes(content, chance, len(content) + bytes_left)),
                _der(tag, _in_bytes(content, chance, len(content) + 1)),
            )
        )
    return b"".join(changed if at == index else _der(*element) for at, element in enumerate(elements))


def _der_elements(data: bytes) -> list[tuple[int, bytes]] | None:
    """Return (tag, content) of consecutive elements; None if the bytes are something else."""
    elements, at = [], 0
    while at + 2 <= len(data):
        tag, length, at = data[at], data[at + 1], at + 2
        if length & 0x80:
            length, at = int.from_bytes(data[at : at + (length & 0x7F)]), at + (length & 0x7F)
        elements.append((tag, data[at : at + length]))
        at += length
    return elements if at == len(data) else None


def _der(tag: int, content: bytes) -> bytes:
    if len(content) < 0x80:
        return bytes([tag, len(content)]) + content
    length = len(content).to_bytes((len(content).bit_length() + 7) // 8)
    return bytes([tag, 0x80 | len(length)]) + length + content
