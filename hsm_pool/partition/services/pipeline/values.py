"""Validation of request values against the pool's limits, shared by all APIs."""

from __future__ import annotations

import re
import uuid
from collections.abc import Mapping
from datetime import UTC, datetime
from typing import Final

from hsm_pool import limits
from hsm_pool.common.guids import GUID
from hsm_pool.common.printable import first_unprintable
from hsm_pool.errors import InvalidField
from hsm_pool.partition.core.objects.ids import ObjectKind

_OBJECT_NAME: Final = re.compile(rf"[0-9a-zA-Z-]{{1,{limits.KEY_ID_LENGTH_MAX}}}")
_VERSION_ID: Final = re.compile(r"[0-9a-fA-F]{32}")
_HEXADECIMAL_ID: Final = re.compile(r"[0-9a-f]{32}")
_CLIENT: Final = re.compile(rf"client/[!-~]{{1,{limits.PRINCIPAL_ID_LENGTH_MAX - len('client/')}}}")
_TIME_MS_MAX: Final = int(datetime(9999, 12, 31, 23, 59, 59, tzinfo=UTC).timestamp()) * 1000 + 999


def object_name(value: str, field: str = "key_id") -> str:
    if not _OBJECT_NAME.fullmatch(value):
        raise InvalidField("a name must be 1-127 characters from 0-9, a-z, A-Z and hyphen", field=field)
    return value


def version_id(value: str, field: str = "name") -> str:
    """Validate a version id and return it in lowercase, since version ids are case-insensitive."""
    if not _VERSION_ID.fullmatch(value):
        raise InvalidField("a version id must be 32 hexadecimal digits", field=field)
    return value.lower()


def request_id(value: str) -> str:
    """Validate a request id and return it in lowercase."""
    if not GUID.fullmatch(value):
        raise InvalidField("request_id must be a UUID of 36 characters", field="request_id")
    return value.lower()


def backup_id(value: str, field: str) -> str:
    if not _HEXADECIMAL_ID.fullmatch(value):
        raise InvalidField(f"{field} must be 32 lowercase hexadecimal digits", field=field)
    return value


def is_guid(value: str) -> bool:
    return GUID.fullmatch(value) is not None


def guid(value: str, field: str) -> str:
    """Validate a GUID and return it in lowercase."""
    if not GUID.fullmatch(value):
        raise InvalidField(f"{field} must be a GUID of 36 characters", field=field)
    return value.lower()


def new_guid(value: str, field: str) -> str:
    """Validate a GUID, or generate a new one if the value is empty."""
    return guid(value, field) if value else str(uuid.uuid4())


def principal_id(value: str) -> str:
    """Validate a principal id, which is client/NAME or a GUID. A GUID is returned in lowercase."""
    if GUID.fullmatch(value):
        return value.lower()
    if not _CLIENT.fullmatch(value):
        raise InvalidField("a principal id must be client/NAME or a GUID", field="principal_id")
    return value


def text(value: str, field: str, length_min: int, length_max: int) -> str:
    """Validate the length of a display string, and check that it is printable."""
    if not length_min <= len(value) <= length_max:
        raise InvalidField(f"{field} must be {length_min}-{length_max} printable characters", field=field)
    if character := first_unprintable(value):
        raise InvalidField(f"{field} must be printable, but contains {character}", field=field)
    return value


def tags(given: Mapping[str, str], kind: ObjectKind = ObjectKind.KEY) -> dict[str, str]:
    length_max = kind.tag_length_max
    if len(given) > limits.TAGS_MAX:
        raise InvalidField(f"at most {limits.TAGS_MAX} tags are allowed", field="tags")
    for name, value in given.items():
        if not 1 <= len(name) <= length_max or len(value) > length_max:
            raise InvalidField(
                f"a tag's name must not be empty, and its name and value must be at most {length_max} "
                "characters",
                field="tags",
            )
    return dict(given)


def time_ms(value: int, field: str) -> int:
    if not 0 < value <= _TIME_MS_MAX:
        raise InvalidField(f"{field} must be a time between 1970 and 9999", field=f"attributes.{field}")
    return value


def duration(value: str) -> str:
    """Validate the length of a duration string. Its ISO 8601 syntax is validated later."""
    if len(value) > limits.DURATION_LENGTH_MAX:
        raise InvalidField("a duration must be ISO 8601 in whole days, such as P90D or P2Y", field="policy")
    return value


def page_size(value: int) -> int:
    """Return the page size to use: the maximum if ``value`` is 0 or too large, as AIP-158 specifies."""
    return min(value or limits.PAGE_SIZE_MAX, limits.PAGE_SIZE_MAX)


def bounded_bytes(value: bytes, length_max: int, what: str, field: str) -> bytes:
    """Check that a bytes field is not empty and at most ``length_max`` bytes, and return it."""
    if not value or len(value) > length_max:
        raise InvalidField(f"the {what} must be 1 to {length_max} bytes long, got {len(value)}", field=field)
    return value
