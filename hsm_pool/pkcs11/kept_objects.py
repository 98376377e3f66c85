"""File storage for the certificates and public keys that applications write to a token.

The pool cannot hold these objects, so each is a JSON file in the pool's data directory. The file contains a
format version and the object's attributes, keyed by type number. Values are booleans, integers, lists of
integers or hex-encoded bytes. The files contain nothing secret. Each has a spare copy.
"""

from __future__ import annotations

import json
import re
import secrets
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from hsm_pool.common.files import json_files, spare_files
from hsm_pool.common.files.atomic_write import create_directories
from hsm_pool.pkcs11.constants import Attribute, ReturnValue
from hsm_pool.pkcs11.encoding import Template, Value
from hsm_pool.pkcs11.objects import TokenObject, with_defaults
from hsm_pool.pkcs11.refusals import Refused

FORMAT: Final = 1
OBJECTS_MAX: Final = 10_000
OBJECT_BYTES_MAX: Final = 64 * 1024
_NAME: Final = re.compile(r"[0-9a-f]{32}")


class StoredObjects:
    """Stores one token's certificates and public keys as files, because the pool cannot hold them."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory

    def __iter__(self) -> Iterator[TokenObject]:
        """Yield all objects, skipping those of which both copies are unreadable or invalid."""
        names = {file.name.removesuffix(spare_files.SUFFIX) for file in self._directory.glob("*.json*")}
        for name in sorted(names):
            file = self._directory / name
            if file.suffix == ".json" and (attributes := _read(file)):
                yield TokenObject(f"kept {file.stem}", attributes)

    def add(self, attributes: Template, identity: str = "") -> TokenObject:
        """Store an object under the unique id ``identity``, or under a new random id if that is empty.

        Raises:
            Refused: The token has too many stored objects, or this one is too large.
        """
        if sum(1 for _ in self._directory.glob("*.json")) >= OBJECTS_MAX:
            raise Refused(ReturnValue.DEVICE_MEMORY)
        stored = TokenObject(identity or f"kept {secrets.token_hex(16)}", attributes)
        self.write(stored)
        return stored

    def write(self, stored: TokenObject) -> None:
        encoded: dict[str, Any] = {}
        for kind, value in stored.attributes.items():
            if isinstance(value, dict):
                raise Refused(ReturnValue.ATTRIBUTE_VALUE_INVALID)
            encoded[str(int(kind))] = value.hex() if isinstance(value, bytes) else value
        content = json.dumps({"format": FORMAT, "attributes": encoded}).encode()
        if len(content) > OBJECT_BYTES_MAX:
            raise Refused(ReturnValue.ATTRIBUTE_VALUE_INVALID)
        create_directories(self._directory, 0o700)
        spare_files.write(self._file(stored), content)

    def remove(self, stored: TokenObject) -> None:
        """Delete an object's files, if they exist."""
        spare_files.remove(self._file(stored))

    def _file(self, stored: TokenObject) -> Path:
        name = stored.identity.removeprefix("kept ")
        assert _NAME.fullmatch(name)
        return self._directory / f"{name}.json"


def _read(file: Path) -> Template | None:
    for copy in spare_files.copies(file):
        with suppress(OSError, ValueError, KeyError, TypeError, AttributeError):
            stored = json_files.read(copy)
            if stored["format"] != FORMAT:
                return None
            attributes = {int(kind): _value(value) for kind, value in stored["attributes"].items()}
            if isinstance(flag := attributes.get(Attribute.DESTROYABLE), bytes):  # in older files
                attributes[Attribute.DESTROYABLE] = flag != b"\0"
            return with_defaults(attributes)
    return None


def _value(value: bool | int | str | list[int]) -> Value:
    return bytes.fromhex(value) if isinstance(value, str) else value
