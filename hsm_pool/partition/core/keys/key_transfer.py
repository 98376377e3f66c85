"""Key transfer blobs, which import a key without exposing it in transit (BYOK).

Source: Azure Key Vault, "Bring your own key specification"::

    {"schema_version": "1.0.0", "header": {"kid": "<key exchange key>", "alg": "dir",
     "enc": "CKM_RSA_AES_KEY_WRAP"}, "ciphertext": "<base64url>", "generator": "..."}

The key exchange key is an RSA key of the pool whose only operation is import.
"""

from __future__ import annotations

import json
import re
from collections.abc import Collection
from dataclasses import dataclass
from typing import Any

from hsm_pool import limits
from hsm_pool.errors import InvalidField
from hsm_pool.partition.core.model import KeyOperation
from security_domain.encoding import decode_lenient

_SCHEMA_VERSIONS = ("1.0", "1.0.0")
"""The accepted values of ``schema_version``.

This is a tuple because a set lookup would fail if the caller sent a JSON array or object, which is
unhashable.
"""
_ALGORITHM = "dir"
_ENCRYPTION = "CKM_RSA_AES_KEY_WRAP"
_KEY_NAME = re.compile(
    rf"(?:https://[^/]{{1,255}}/|vaults/[^/]{{1,24}}/)?keys/([0-9a-zA-Z-]{{1,{limits.KEY_ID_LENGTH_MAX}}})/(?:versions/)?([0-9a-fA-F]{{32}})"
)


@dataclass(frozen=True, slots=True)
class KeyTransferBlob:
    """A parsed key transfer blob. The ciphertext is still encrypted."""

    key_id: str
    version_id: str
    """``key_id`` and ``version_id`` identify the key exchange key."""
    ciphertext: bytes


def parse(document: bytes) -> KeyTransferBlob:
    """Parse a key transfer blob (BYOK). ``document`` is expected to be at most IMPORT_BYTES_MAX bytes long.

    The ``kid`` field in the blob's header identifies the key exchange key. It is either the Azure URL of a
    key version, or a path of the form ``[vaults/{vault}/]keys/{key}/versions/{version}``.

    Raises:
        InvalidField: The blob is malformed. The message names the invalid part.
    """
    try:
        value = json.loads(document.decode("utf-8-sig"))  # .NET tools write a byte order mark
    except (ValueError, RecursionError):
        raise _invalid("must be valid JSON") from None
    if not isinstance(value, dict) or not isinstance(value.get("header"), dict):
        raise _invalid('must be an object with the fields "schema_version", "header" and "ciphertext"')
    header: dict[str, Any] = value["header"]
    if value.get("schema_version") not in _SCHEMA_VERSIONS:
        raise _invalid("schema_version must be 1.0.0")
    if header.get("alg") != _ALGORITHM or header.get("enc") != _ENCRYPTION:
        raise _invalid(f'in the header, "alg" must be "{_ALGORITHM}" and "enc" must be "{_ENCRYPTION}"')
    named = _KEY_NAME.fullmatch(header["kid"]) if isinstance(header.get("kid"), str) else None
    if named is None:
        raise _invalid('in the header, "kid" must identify a key version')
    try:
        ciphertext = decode_lenient(value.get("ciphertext"))
    except ValueError:
        raise _invalid("ciphertext must be a base64url or base64 string") from None
    if not ciphertext:
        raise _invalid("ciphertext must not be empty")
    return KeyTransferBlob(named[1], named[2].lower(), ciphertext)


def check_new(operations: Collection[KeyOperation], *, exportable: bool) -> None:
    if KeyOperation.IMPORT in operations and exportable:
        raise InvalidField(
            "a key with the import operation cannot be exportable", field="attributes.exportable"
        )


def check_changed(old: Collection[KeyOperation], new: Collection[KeyOperation]) -> None:
    """Reject an update that adds the import operation to a key version or removes it.

    A key exchange key allows only the import operation. If a caller could replace that with decrypt, they
    could read every key transfer blob that was encrypted to the key. This check helps keep keys secret
    (guarantee G3).
    """
    if (KeyOperation.IMPORT in old) != (KeyOperation.IMPORT in new):
        raise InvalidField(
            "the import operation cannot be added or removed after a key is created", field="key_operations"
        )


def _invalid(text: str) -> InvalidField:
    return InvalidField(f"key transfer blob: {text}", field="material.key_transfer_blob")
