"""Azure's security-domain document: secrets encrypted under a master key that is split among officers.

Decrypting the document requires a quorum of the officers. This supports the pool's quorum guarantee (G4).
"""

from __future__ import annotations

import contextlib
import hashlib
import hmac
import os
import uuid
from collections.abc import Sequence
from dataclasses import dataclass

from security_domain.azure import sharing, tokens
from security_domain.azure.items import (
    DOCUMENT_BYTES_MAX,
    Item,
    SealedItem,
    open_all,
    parse_all,
    parse_json,
    seal_all,
)
from security_domain.encoding import bind, canonical, check_object, decode
from security_domain.errors import InvalidFile, InvalidOfficers, InvalidShare, RejectionReason
from security_domain.officers import OFFICERS_MAX, OFFICERS_MIN, QUORUM_MIN, check_officers
from security_domain.private_key import PrivateKey
from security_domain.secret import Secret

__all__ = [
    "Document",
    "WrappedShare",
    "commitment",
    "is_document",
    "make",
    "open_items",
    "open_share",
    "parse",
]

VERSION = 2
KEY_ALGORITHM = "shamir_share"


@dataclass(frozen=True, slots=True)
class WrappedShare:
    """An officer's encrypted share, as stored in a document."""

    thumbprint: str
    token: str
    commitment: str
    """A hash of the share (see :func:`commitment`), or "" if there is none, as in documents from Azure."""

    def check(self, share: Secret) -> None:
        """Check that a decrypted share is well formed, and that it is the share that this officer was given.

        Raises:
            InvalidShare: The share is malformed, or does not match the hash (commitment) that the document
                may store for it.
        """
        sharing.parse_share(share)
        if self.commitment and not hmac.compare_digest(self.commitment, commitment(self.thumbprint, share)):
            raise InvalidShare(RejectionReason.OTHER_SHARE)


@dataclass(frozen=True, slots=True)
class Document:
    """A parsed security-domain document."""

    required: int
    shares: tuple[WrappedShare, ...]
    items: tuple[SealedItem, ...]
    digest: bytes
    """SHA-256 of the document's canonical JSON."""

    def share_of(self, thumbprint: str) -> WrappedShare:
        """Return the encrypted share of the officer whose certificate has this thumbprint.

        Raises:
            InvalidOfficers: The document has no share for this certificate.
        """
        for share in self.shares:
            if share.thumbprint == thumbprint:
                return share
        raise InvalidOfficers("the file has no share for this certificate")


def commitment(thumbprint: str, share: Secret) -> str:
    """Return a hash (commitment) of an officer's share, used later to check that a submitted share is right.

    The hash covers the share and the thumbprint of the officer's certificate. It is formatted as a version 8
    UUID (RFC 9562) that holds 122 bits of the SHA-256 digest.

    It is stored in the ``kid`` header of the share's JWE, which Azure's clients ignore. During a recovery,
    comparing each submitted share with its commitment identifies an officer whose share is wrong. The hash
    reveals nothing about the share, because the share's values are random.
    """
    digest = hashlib.sha256(bind("mhsm-sd/azure-commitment/v1", thumbprint, share.reveal())).digest()
    number = int.from_bytes(digest[:16], "big")
    number = number & ~(0xF << 76) | (8 << 76)
    number = number & ~(0x3 << 62) | (0x2 << 62)
    return str(uuid.UUID(int=number))


def make(items: Sequence[Item], officer_certificates_der: Sequence[bytes], required: int) -> bytes:
    """Create a security-domain document in Azure's format.

    The secrets in ``items`` are encrypted under a new master key, which is split among the officers and then
    wiped from memory.

    Args:
        items: The secrets to encrypt: 1 to 16 entries of up to 32 KiB each.
        officer_certificates_der: 3 to 10 certificates with distinct RSA keys of 2048 to 8192 bits.
        required: The number of officers needed to decrypt the document.

    Returns:
        The document, formatted as Azure's service formats it.

    Raises:
        InvalidOfficers: The officers or the quorum are not acceptable.
        InvalidFile: The items are not acceptable, or too large together.
    """
    officers = check_officers(officer_certificates_der, required)
    master = Secret(os.urandom(sharing.KEY_BYTES))
    shares: list[Secret] = []
    try:
        encrypted = seal_all(master, items)
        shares = sharing.split(master, required, len(officers))
        wrapped = [
            {
                "enc_key": tokens.wrap(officer.public_key, share, commitment(officer.thumbprint, share)),
                "x5t_256": officer.thumbprint,
            }
            for officer, share in zip(officers, shares, strict=True)
        ]
    finally:
        for secret in (master, *shares):
            secret.wipe()
    shared = {"enc_shares": wrapped, "key_algorithm": KEY_ALGORITHM, "required": required}
    document = canonical({"EncData": encrypted, "SharedKeys": shared, "version": VERSION})
    parse(document)  # verify that the document can be read back
    return document


def is_document(data: bytes) -> bool:
    """Return whether a file looks like Azure's format rather than the native one, without validating it."""
    return len(data) <= DOCUMENT_BYTES_MAX and b'"EncData"' in data and b'"SharedKeys"' in data


def parse(data: bytes) -> Document:
    """Parse a document; nothing is decrypted.

    Raises:
        InvalidFile: The document is malformed or exceeds a limit.
    """
    fields = parse_json(data, {"EncData": dict, "SharedKeys": dict, "version": int})
    if fields["version"] != VERSION:
        raise InvalidFile(f"field 'version' must be {VERSION}")
    shared = check_object(fields["SharedKeys"], {"enc_shares": list, "key_algorithm": str, "required": int})
    if shared["key_algorithm"] != KEY_ALGORITHM:
        raise InvalidFile(f"field 'key_algorithm' must be {KEY_ALGORITHM}")
    if not OFFICERS_MIN <= len(shared["enc_shares"]) <= OFFICERS_MAX:
        raise InvalidFile(
            f"the number of officers must be {OFFICERS_MIN} to {OFFICERS_MAX}, got "
            f"{len(shared['enc_shares'])}"
        )
    if not QUORUM_MIN <= shared["required"] <= len(shared["enc_shares"]):
        raise InvalidFile(f"the quorum must be between {QUORUM_MIN} and the number of officers")
    shares = tuple(_share(entry) for entry in shared["enc_shares"])
    if len({share.thumbprint for share in shares}) != len(shares):
        raise InvalidFile("two shares are for the same certificate")
    digest = hashlib.sha256(canonical(fields)).digest()
    return Document(shared["required"], shares, parse_all(fields["EncData"]), digest)


def open_share(document: Document, private_key: PrivateKey, thumbprint: str) -> Secret:
    """Decrypt an officer's share.

    Args:
        document: The document.
        private_key: The officer's private key.
        thumbprint: SHA-256 of the officer's certificate (DER), base64url.

    Returns:
        The officer's 64-byte share of the document's master key.

    Raises:
        InvalidOfficers: The document has no share for this certificate.
        InvalidFile: The share cannot be decrypted with this key.
        InvalidShare: The plaintext is not a share, or not the one this officer was given.
    """
    wrapped = document.share_of(thumbprint)
    share = tokens.unwrap(private_key, wrapped.token)
    wrapped.check(share)
    return share


def open_items(document: Document, shares: Sequence[Secret]) -> list[Item]:
    """Combine the officers' shares into the master key, and use it to decrypt the document's entries (items).

    ``shares`` must contain exactly as many shares as the document's quorum.

    Raises:
        QuorumMissing: There are too few shares.
        InvalidShare: There are too many shares, one is malformed, or two are the same.
        InvalidFile: A share belongs to another document, or the document was changed.
    """
    master = sharing.combine(shares, document.required)
    try:
        return open_all(master, document.items)
    finally:
        master.wipe()


def _share(value: object) -> WrappedShare:
    fields = check_object(value, {"enc_key": str, "x5t_256": str})
    decode(fields["x5t_256"], 32)
    header = tokens.check_form(fields["enc_key"], "RSA-OAEP-256", tokens.KEY_CHARACTERS_MAX)
    return WrappedShare(fields["x5t_256"], fields["enc_key"], _committed(header["kid"]))


def _committed(key_id: str) -> str:
    """Return ``key_id`` if it holds a hash of the share (see :func:`commitment`), and "" if it does not.

    ``key_id`` is the ``kid`` header of the share's JWE. This simulator stores the hash there as a version 8
    UUID. Azure writes a version 4 UUID instead, so the UUID version tells the two apart.
    """
    with contextlib.suppress(ValueError):
        if uuid.UUID(key_id).version == 8 and str(uuid.UUID(key_id)) == key_id:
            return key_id
    return ""
