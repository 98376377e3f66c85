"""Generates and recognizes the ids of the simulated tenant's stored objects.

The last four bytes of an id are a checksum. It shows that the id was generated here, even after its object
has been deleted. It also shows whether the id can hold a role, which partitions cannot look up.
"""

from __future__ import annotations

import hashlib
import os
import uuid
from typing import Final

from hsm_pool.common.guids import GUID

_RANDOM_BYTES: Final = 12
_APPLICATION_LABEL: Final = b"application"


def new_id() -> str:
    """Return a random object id for a principal or group."""
    return _generate(b"")


def new_application_id() -> str:
    """Return a random client id, or object id of an app registration. Neither can hold a role."""
    return _generate(_APPLICATION_LABEL)


def is_generated(text: str) -> bool:
    """Return whether :func:`new_id` or :func:`new_application_id` returned this text."""
    return _has_checksum(text, b"") or is_application_id(text)


def is_application_id(text: str) -> bool:
    """Return whether :func:`new_application_id` returned this text. IDs that 1.1 stored lack its checksum."""
    return _has_checksum(text, _APPLICATION_LABEL)


def _generate(label: bytes) -> str:
    start = uuid.UUID(bytes=os.urandom(16), version=4).bytes[:_RANDOM_BYTES]
    return str(uuid.UUID(bytes=start + _checksum(label + start)))


def _has_checksum(text: str, label: bytes) -> bool:
    if not GUID.fullmatch(text):
        return False
    data = uuid.UUID(text).bytes
    return data[_RANDOM_BYTES:] == _checksum(label + data[:_RANDOM_BYTES])


def _checksum(data: bytes) -> bytes:
    return hashlib.sha256(data).digest()[: 16 - _RANDOM_BYTES]
