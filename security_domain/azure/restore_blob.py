"""Creates and decrypts restore blobs, which Azure's clients upload to recover a security domain.

A restore blob holds the security domain's secrets, re-encrypted so that only the target pool can read them.

To create one, a single process on one workstation must hold the private keys of a quorum of officers. That
process sees the decrypted secrets.
"""

from __future__ import annotations

import hmac
import os
from collections.abc import Iterable, Sized
from itertools import islice

from security_domain.azure import sharing, tokens
from security_domain.azure.document import Document, open_items, open_share
from security_domain.azure.items import Item, open_all, parse_all, parse_json, seal_all
from security_domain.azure.transfer_key import public_key, thumbprint
from security_domain.encoding import canonical, check_object, decode_lenient, encode
from security_domain.errors import InvalidFile, InvalidShare, QuorumMissing, ShareRefused
from security_domain.officers import parse_officer
from security_domain.private_key import PrivateKey
from security_domain.secret import Secret

__all__ = ["make_restore_blob", "open_restore_blob", "require_quorum"]

_KEY_ID = "not used"


def make_restore_blob(
    document: Document,
    officers: Iterable[tuple[PrivateKey, bytes]],
    exchange_certificate_der: bytes,
) -> bytes:
    """Create a restore blob, which transfers a security domain to the pool that is being recovered.

    This decrypts the document with the officers' keys, re-encrypts its contents under a new master key, and
    encrypts that key to the target pool's exchange certificate.

    Args:
        document: The document.
        officers: Each officer's private key and DER certificate. If there are more officers than the quorum
            requires, the extra ones are ignored. Each key is used before the next is requested, so a
            generator can provide one token at a time.
        exchange_certificate_der: The certificate in the target pool's transfer key. The caller must have
            verified that it comes from that pool.

    Returns:
        The restore blob.

    Raises:
        QuorumMissing: There are fewer officers than are required.
        InvalidOfficers: A certificate is invalid, or the document has no share for it.
        ShareRefused: An officer's key or share is wrong, or an officer is listed twice. The error identifies
            the officer.
        InvalidShare: Two shares have the same number: the document was changed.
        InvalidFile: The document was changed or its contents are too large, or the exchange certificate is
            not acceptable.
    """
    exchange_key = public_key(exchange_certificate_der)
    if isinstance(officers, Sized):
        require_quorum(document, len(officers))
    secrets: list[Secret] = []
    try:
        seen: set[str] = set()
        for private_key, certificate_der in islice(officers, document.required):
            officer = thumbprint(certificate_der)
            if officer in seen:
                raise ShareRefused("this officer is listed twice", officer)
            seen.add(officer)
            secrets.append(_open_share(document, private_key, certificate_der))
        decrypted = open_items(document, secrets)
        secrets += [item.plaintext for item in decrypted]
        master = Secret(os.urandom(sharing.KEY_BYTES))
        secrets.append(master)
        wrapped = {
            "enc_key": tokens.wrap(exchange_key, master, _KEY_ID),
            "x5t_256": thumbprint(exchange_certificate_der),
        }
        return canonical({"EncData": seal_all(master, decrypted), "WrappedKey": wrapped})
    finally:
        for secret in secrets:
            secret.wipe()


def require_quorum(document: Document, officers: int) -> None:
    """Raise QuorumMissing if this number of officers cannot decrypt the document."""
    if officers < document.required:
        raise QuorumMissing(f"{document.required} officers are needed, got {officers}")


def _open_share(document: Document, private_key: PrivateKey, certificate_der: bytes) -> Secret:
    """Decrypt an officer's share, and add the officer's thumbprint to any error.

    Raises:
        ShareRefused: The key does not match the certificate, or the share is not the officer's.
        InvalidOfficers: The document has no share for the officer.
    """
    officer = parse_officer(certificate_der)
    if officer.public_key.public_numbers() != private_key.public_key().public_numbers():
        raise ShareRefused("the private key does not match the certificate", officer.thumbprint)
    try:
        return open_share(document, private_key, officer.thumbprint)
    except (InvalidFile, InvalidShare) as error:
        raise ShareRefused(str(error), officer.thumbprint) from None


def open_restore_blob(blob: bytes, private_key: PrivateKey, exchange_certificate_der: bytes) -> list[Item]:
    """Decrypt a restore blob created by this library or by Azure's clients.

    Args:
        blob: The restore blob, as JSON. Whitespace and field order do not matter.
        private_key: The target pool's private exchange key, which was generated for this recovery.
        exchange_certificate_der: The exchange key's certificate, which the blob must be encrypted to.

    Raises:
        InvalidFile: The blob is malformed, is for another certificate, or cannot be decrypted.
    """
    fields = parse_json(blob, {"EncData": dict, "WrappedKey": dict})
    wrapped = check_object(fields["WrappedKey"], {"enc_key": str, "x5t_256": str})
    sealed = parse_all(fields["EncData"])
    try:
        recipient = encode(decode_lenient(wrapped["x5t_256"]))
    except ValueError:
        raise InvalidFile("x5t_256 must be base64url") from None
    if not hmac.compare_digest(recipient, thumbprint(exchange_certificate_der)):
        raise InvalidFile("the restore blob was created for another exchange certificate")
    master = tokens.unwrap(private_key, wrapped["enc_key"])
    try:
        if len(master) != sharing.KEY_BYTES:
            raise InvalidFile(tokens.REFUSED)
        return open_all(master, sealed)
    finally:
        master.wipe()
