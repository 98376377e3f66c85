"""Creates and verifies approvals: the signed statements with which officers submit their shares.

An approval contains no secret and no ciphertext. The audit log therefore stores it, and anyone who has the
officer's certificate can verify it. FORMAT.md specifies the statement.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import rsa

from security_domain import certificates
from security_domain.encoding import canonical, check_object, decode, encode, parse_object
from security_domain.errors import InvalidApproval, InvalidFile
from security_domain.private_key import PSS, PrivateKey, sign_pss

FORMAT: Final = "mhsm-approval/1"
STATEMENT_BYTES_MAX: Final = 2048
ROOTS: Final = ("owner", "platform")

_DIGEST: Final = re.compile(r"[0-9a-f]{64}")
_HEX_FIELDS: Final = {
    "ceremony_id": re.compile(r"[0-9a-f]{32}"),
    "detail": re.compile(r"([0-9a-f]{64})?"),
    "exchange_key_digest": _DIGEST,
    "file_digest": _DIGEST,
    "officers_digest": _DIGEST,
    "owner_root": _DIGEST,
    "platform_root": _DIGEST,
    "sealed_share_digest": _DIGEST,
}
_FIELDS: Final[dict[str, type]] = {
    **dict.fromkeys(("format", "purpose", "domain_id", "officer", "pool_id", *_HEX_FIELDS), str),
    "generation": int,
}


@dataclass(frozen=True, slots=True)
class PoolIdentity:
    """The pool that holds a ceremony. ``roots`` has the same form as :attr:`Statement.roots`."""

    pool_id: str
    roots: Mapping[str, str]

    @staticmethod
    def of(pool_id: str, *, owner_root: x509.Certificate, platform_root: x509.Certificate) -> PoolIdentity:
        """An officer must pass the roots against which they have verified the ceremony's evidence."""
        roots = {"owner": owner_root, "platform": platform_root}
        digests = {name: certificates.digest(root) for name, root in roots.items()}
        return PoolIdentity(pool_id, digests)


@dataclass(frozen=True, slots=True, kw_only=True)
class Statement:
    """What an officer signs. A digest of type ``str`` is SHA-256 in lowercase hexadecimal."""

    ceremony_id: str
    """The attempt's ID, in hexadecimal."""
    purpose: str
    domain_id: str
    """The ``pool_id`` of the security-domain file; "" for a file in Azure's format, which encrypts it."""
    generation: int
    """The generation of that file; 0 for a file in Azure's format."""
    officer: str
    """The thumbprint of the officer's certificate."""
    file_digest: str
    """The digest of the security-domain file whose share is submitted, in that file's own format."""
    officers_digest: bytes
    """:func:`security_domain.submission.officers_digest` of that file's officers and quorum."""
    detail: bytes
    """The digest of the new officers and their quorum, or of a recovered disk; otherwise b""."""
    pool_id: str
    """The pool that holds the ceremony."""
    roots: Mapping[str, str]
    """The digests of that pool's root certificates (DER), by the names in :data:`ROOTS`."""
    exchange_key_digest: str
    sealed_share_digest: str

    @property
    def text(self) -> str:
        """The canonical JSON that is signed."""
        fields = {
            "format": FORMAT,
            "ceremony_id": self.ceremony_id,
            "purpose": self.purpose,
            "domain_id": self.domain_id,
            "generation": self.generation,
            "officer": self.officer,
            "file_digest": self.file_digest,
            "officers_digest": self.officers_digest.hex(),
            "detail": self.detail.hex(),
            "pool_id": self.pool_id,
            **{f"{name}_root": self.roots[name] for name in ROOTS},
            "exchange_key_digest": self.exchange_key_digest,
            "sealed_share_digest": self.sealed_share_digest,
        }
        return canonical(fields).decode()

    @staticmethod
    def parse(text: str) -> Statement:
        """Parse a statement without verifying any signature, or raise InvalidApproval."""
        try:
            fields = parse_object(text.encode(errors="replace"), STATEMENT_BYTES_MAX, _FIELDS, form=FORMAT)
        except InvalidFile as error:
            raise InvalidApproval(f"the statement is malformed: {error}") from None
        if fields.pop("format") != FORMAT or not text.isascii():
            raise InvalidApproval(f"the statement must be ASCII text in the format {FORMAT}")
        for name, pattern in _HEX_FIELDS.items():
            if not pattern.fullmatch(fields[name]):
                raise InvalidApproval(f"field {name} must be lowercase hexadecimal of the expected length")
        for name in ("officers_digest", "detail"):
            fields[name] = bytes.fromhex(fields[name])
        roots = {name: fields.pop(f"{name}_root") for name in ROOTS}
        return Statement(roots=roots, **fields)


@dataclass(frozen=True, slots=True)
class Approval:
    """A statement's exact text and its signature. Neither is trustworthy before :func:`verify` succeeds."""

    statement: str
    signature: bytes

    @staticmethod
    def from_document(document: object) -> Approval:
        """Invert :meth:`to_document`, or raise InvalidApproval."""
        try:
            fields = check_object(document, {"statement": str, "signature": str})
            return Approval(fields["statement"], decode(fields["signature"]))
        except InvalidFile as error:
            raise InvalidApproval(f"the approval is malformed: {error}") from None

    def to_document(self) -> dict[str, str]:
        """Return the JSON object that audit records and submissions contain."""
        return {"statement": self.statement, "signature": encode(self.signature)}

    @property
    def claimed_officer(self) -> str:
        """The thumbprint of the certificate whose key must verify this approval. Raises InvalidApproval."""
        return Statement.parse(self.statement).officer


def sign(statement: Statement, private_key: PrivateKey) -> Approval:
    text = statement.text
    return Approval(text, sign_pss(private_key, text.encode()))


def verify(approval: Approval, public_key: rsa.RSAPublicKey) -> Statement:
    """Return the statement if ``public_key`` has signed it.

    The caller must take the key from the certificate that :attr:`Approval.claimed_officer` names.

    Raises:
        InvalidApproval: The statement is malformed, or the signature is not valid for this key.
    """
    statement = Statement.parse(approval.statement)
    try:
        public_key.verify(approval.signature, approval.statement.encode(), PSS, hashes.SHA256())
    except InvalidSignature:
        raise InvalidApproval("the approval is not signed by this officer") from None
    return statement
