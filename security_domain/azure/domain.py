"""Converts the simulator's security domain to and from Azure's security-domain document format.

An Azure document consists of encrypted entries, called items. The items hold the domain's secrets (the root
secret and the owner key). They also hold the security-domain file in the simulator's native format, split
into pieces. That file is included because it lists the officers. Later recoveries need that list, and Azure's
restore blob does not contain it.
"""

from __future__ import annotations

from collections.abc import Sequence

from security_domain import container
from security_domain.azure import document
from security_domain.azure.items import Item
from security_domain.domain import Core
from security_domain.errors import InvalidFile
from security_domain.secret import Secret

__all__ = ["make", "open_core", "parse"]

CORE_TAG = "mhsm_core"
FILE_TAG = "mhsm_file"
_PIECE_BYTES = 24 * 1024


def make(core: Core, file: bytes, officer_certificates_der: Sequence[bytes], required: int) -> bytes:
    """Export a security domain as a document in Azure's format.

    ``core`` holds the domain's secrets, and ``file`` is its security-domain file in the simulator's native
    format. The officers and the quorum must be the same as in that file.

    Raises:
        InvalidOfficers: The officers or the quorum are not acceptable.
        InvalidFile: The file is too large for Azure's format.
    """
    items = [Item(CORE_TAG, Secret(core.serialise()))]
    for number, start in enumerate(range(0, len(file), _PIECE_BYTES)):
        items.append(Item(f"{FILE_TAG}_{number}", Secret(file[start : start + _PIECE_BYTES])))
    try:
        return document.make(items, officer_certificates_der, required)
    finally:
        for item in items:
            item.plaintext.wipe()


def parse(data: bytes) -> document.Document:
    """Parse a document that a pool is to recover. Its tags show its origin, so nothing is decrypted.

    Raises:
        InvalidFile: The document is malformed, or was not created by this simulator.
    """
    parsed = document.parse(data)
    if all(item.tag != CORE_TAG for item in parsed.items):
        raise InvalidFile(
            "this security domain was not created by this simulator, which cannot recover one from Azure; "
            "no share was decrypted"
        )
    return parsed


def open_core(items: Sequence[Item]) -> tuple[Core, bytes]:
    """Extract the security domain's secrets and its native-format file from decrypted Azure-format items.

    An item is one data entry of Azure's format. The items come from a restore blob, or from a security-domain
    document that a quorum of officers decrypted.

    Raises:
        InvalidFile: The items are not from this simulator, or the secrets do not match the file.
    """
    by_tag = {item.tag: item.plaintext for item in items}
    core_item = by_tag.pop(CORE_TAG, None)
    if core_item is None or set(by_tag) != {f"{FILE_TAG}_{number}" for number in range(len(by_tag))}:
        raise InvalidFile("the decrypted data does not contain a security domain created by this simulator")
    core = Core.parse(core_item.reveal())
    file = b"".join(by_tag[f"{FILE_TAG}_{number}"].reveal() for number in range(len(by_tag)))
    core.check(container.parse(file))
    return core, file
