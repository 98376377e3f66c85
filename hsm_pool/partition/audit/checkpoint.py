"""Signed checkpoints of an audit log, in the C2SP tlog-checkpoint and tlog-cosignature formats.

A checkpoint states a log's size and Merkle root hash. A cosignature is another partition's signature on it.

Each time a partition starts, it generates an Ed25519 signing key (RFC 8032), which it never stores. The
partition certifies that key with its long-term key, which in turn is certified by the pool owner's CA. The
owner's root certificate is therefore enough to verify a checkpoint of any age.

Checkpoints are numbered and each contains the digest of the previous one, so a dropped checkpoint is
detected.
"""

from __future__ import annotations

import base64
import binascii
import hashlib
import re
import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from functools import lru_cache

from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey, Ed25519PublicKey

from hsm_pool.errors import EvidenceRefused
from hsm_pool.partition.attestation.evidence import Attester
from hsm_pool.partition.attestation.verifier import verified_statement
from hsm_pool.partition.audit.tree import HASH_BYTES
from mhsm.audit.v1 import audit_pb2

_SIGNATURE_TYPE = b"\x01"
_COSIGNATURE_TYPE = b"\x04"
_STATEMENT = b"mhsm/audit-checkpoint-signer/v1\x00"
_NOTE_BYTES_MAX = 8 * 1024
_PREFIX = "\u2014 "
_BODY = re.compile(
    r"(?P<origin>[0-9a-z/-]{1,200})\n(?P<size>0|[1-9][0-9]{0,18})\n(?P<root>[0-9A-Za-z+/=]{44})\n"
    r"number (?P<number>[1-9][0-9]{0,18})\nprevious (?P<previous>[0-9A-Za-z+/=]{44})\n"
)
FIRST_PREVIOUS = bytes(HASH_BYTES)
"""The value of the ``previous`` field in a log's first checkpoint, which has no predecessor."""


VerifyEd25519 = Callable[[bytes, bytes, bytes], None]
"""Takes a public key, a signature and a message, and raises InvalidSignature or ValueError."""


def verify_with_openssl(public_key: bytes, signature: bytes, message: bytes) -> None:
    Ed25519PublicKey.from_public_bytes(public_key).verify(signature, message)


class CheckpointInvalid(Exception):
    """A checkpoint is malformed or its signature is invalid."""


def origin(pool_id: str, partition: int, log_id: str) -> str:
    """Return the name that identifies an audit log. It is the first line ("origin") of each checkpoint."""
    return f"mhsm/{pool_id}/partition/{partition}/{log_id}"


@lru_cache(maxsize=4)  # a verification needs it for each signature, and for the next checkpoint
def _text(name: str, size: int, root: bytes, number: int, previous: bytes) -> str:
    encoded_root, encoded_previous = base64.b64encode(root).decode(), base64.b64encode(previous).decode()
    return f"{name}\n{size}\n{encoded_root}\nnumber {number}\nprevious {encoded_previous}\n"


@dataclass(frozen=True, slots=True)
class Checkpoint:
    """The content of an audit log checkpoint, such as the log's size and root hash, without signatures."""

    origin: str
    size: int
    root: bytes
    number: int
    previous: bytes
    """SHA-256 of the previous checkpoint's text, without signatures."""

    @property
    def text(self) -> str:
        """The text that is signed."""
        return _text(self.origin, self.size, self.root, self.number, self.previous)

    @property
    def digest(self) -> bytes:
        """The digest of this checkpoint, which the next checkpoint stores in its ``previous`` field."""
        return hashlib.sha256(self.text.encode()).digest()

    @property
    def partition(self) -> int:
        """Index of the partition that owns the log; -1 if the origin is malformed."""
        parts = self.origin.split("/")
        return int(parts[3]) if len(parts) == 5 and parts[3].isdigit() else -1

    @property
    def pool_id(self) -> str:
        """Id of the pool that owns the log; "" if the origin is malformed."""
        parts = self.origin.split("/")
        return parts[1] if len(parts) == 5 else ""

    def check_follows(self, before: Checkpoint) -> None:
        """Check that this checkpoint is the direct successor of the checkpoint ``before``.

        Raises:
            CheckpointInvalid: The two checkpoints are not numbered consecutively, this one does not contain
                the digest of ``before``, or it covers fewer records.
        """
        if self.number <= before.number:
            raise CheckpointInvalid(
                f"checkpoint {self.number} follows {before.number}: checkpoint numbers must increase"
            )
        if self.number > before.number + 1:
            raise CheckpointInvalid(
                f"checkpoint {self.number} follows {before.number}: the checkpoints between them were dropped"
            )
        if self.previous != before.digest:
            raise CheckpointInvalid(
                f"checkpoint {self.number} does not contain the digest of the previous checkpoint"
            )
        if self.size < before.size:
            raise CheckpointInvalid(
                f"checkpoint {self.number} covers fewer records than the previous checkpoint"
            )


@dataclass(frozen=True, slots=True)
class Note:
    """A signed checkpoint: the checkpoint's content followed by signature lines (C2SP signed-note).

    The first signature is from the partition that owns the log. The others are cosignatures from its peers.
    """

    checkpoint: Checkpoint
    signatures: tuple[str, ...]

    @property
    def text(self) -> str:
        """The full text of the signed checkpoint, including its signature lines."""
        return self.checkpoint.text + "\n" + "".join(line + "\n" for line in self.signatures)

    def with_cosignatures(self, lines: Iterable[str]) -> Note:
        known = set(self.signatures)
        return Note(self.checkpoint, (*self.signatures, *(line for line in lines if line not in known)))

    @staticmethod
    def parse(text: object) -> Note:
        """Parse a signed note without verifying its signatures.

        Raises:
            CheckpointInvalid: The text is not a checkpoint in canonical form.
        """
        if not isinstance(text, str):
            raise CheckpointInvalid("a checkpoint must be a string")
        body, blank, lines = text.partition("\n\n")
        match = _BODY.fullmatch(body + "\n") if len(text) <= _NOTE_BYTES_MAX else None
        if match is None or not blank or not lines.endswith("\n"):
            raise CheckpointInvalid(
                f"a checkpoint must be a signed note (C2SP tlog-checkpoint) of at most {_NOTE_BYTES_MAX} "
                "characters"
            )
        try:
            root, previous = (base64.b64decode(match[name], validate=True) for name in ("root", "previous"))
        except binascii.Error:
            raise CheckpointInvalid("the hashes in a checkpoint must be base64") from None
        if len(root) != HASH_BYTES or len(previous) != HASH_BYTES:
            raise CheckpointInvalid(f"the hashes in a checkpoint must be {HASH_BYTES} bytes")
        checkpoint = Checkpoint(match["origin"], int(match["size"]), root, int(match["number"]), previous)
        if checkpoint.text != body + "\n":
            raise CheckpointInvalid("the checkpoint is not in its canonical form")
        return Note(checkpoint, tuple(lines.splitlines()))


def signer_of(line: str) -> str:
    return line.removeprefix(_PREFIX).partition(" ")[0]


@lru_cache(maxsize=64)
def _key_id(name: str, kind: bytes, public_key: bytes) -> bytes:
    return hashlib.sha256(name.encode() + b"\n" + kind + public_key).digest()[:4]


def _statement(name: str, public_key: bytes) -> bytes:
    return _STATEMENT + public_key + name.encode()


def _cosignature_message(text: str, seconds: int) -> bytes:
    return f"cosignature/v1\ntime {seconds}\n{text}".encode()


@dataclass(frozen=True, slots=True)
class SignerKey:
    """A checkpoint signer's name, public key and certificate."""

    name: str
    public_key: bytes
    certificate: bytes
    """COSE_Sign1 token (RFC 9052) over name and public key, signed with the owner-certified key."""

    @staticmethod
    def from_message(message: audit_pb2.CheckpointSigner) -> SignerKey:
        return SignerKey(message.name, message.public_key, message.certificate)

    def message(self) -> audit_pb2.CheckpointSigner:
        return audit_pb2.CheckpointSigner(
            name=self.name, public_key=self.public_key, certificate=self.certificate
        )

    def document(self) -> dict[str, str]:
        return {
            "name": self.name,
            "public_key": base64.b64encode(self.public_key).decode(),
            "certificate": base64.b64encode(self.certificate).decode(),
        }

    @staticmethod
    def from_document(document: dict[str, str]) -> SignerKey:
        """Parse a signer key from its JSON object.

        Raises:
            CheckpointInvalid: A field is missing or malformed.
        """
        try:
            name = document["name"]
            if not isinstance(name, str):
                raise TypeError
            return SignerKey(
                name,
                base64.b64decode(document["public_key"], validate=True),
                base64.b64decode(document["certificate"], validate=True),
            )
        except (KeyError, TypeError, ValueError):
            raise CheckpointInvalid(
                "a checkpoint signer must have a 'name', and base64 values for 'public_key' and 'certificate'"
            ) from None

    @property
    def partition(self) -> int:
        """The partition index, parsed from the signer's name. Rely on it only after :meth:`check` passes."""
        return int(self.name.split("/")[2])

    def check(self, root: x509.Certificate, pool_id: str) -> int:
        """Verify the key's certificate and return the index of the partition that owns the key.

        Raises:
            CheckpointInvalid: The key is not certified for a partition of this pool.
        """
        parts = self.name.split("/")
        if len(parts) != 4 or parts[:2] != [pool_id, "partition"] or not all(p.isdigit() for p in parts[2:]):
            raise CheckpointInvalid("the signer is not a partition of this pool")
        try:
            statement, uri = verified_statement(self.certificate, root)
        except EvidenceRefused as error:
            raise CheckpointInvalid(f"signer {self.name}: {error.message}") from None
        if uri != f"spiffe://{pool_id}/partition/{parts[2]}" or statement != _statement(
            self.name, self.public_key
        ):
            raise CheckpointInvalid(f"the certificate of {self.name} was issued for another key or partition")
        return int(parts[2])

    def is_named_by(self, line: str) -> bool:
        """Return whether a checkpoint's signature line refers to this key, by signer name and key ID."""
        try:
            key_id = base64.b64decode(line.rpartition(" ")[2], validate=True)[:4]
        except ValueError:
            return False
        kinds = (_SIGNATURE_TYPE, _COSIGNATURE_TYPE)
        return signer_of(line) == self.name and key_id in {
            _key_id(self.name, kind, self.public_key) for kind in kinds
        }

    def verify(self, checkpoint: Checkpoint, line: str, ed25519: VerifyEd25519 = verify_with_openssl) -> None:
        """Verify the signature of the partition that owns the log, not a cosignature.

        Raises:
            CheckpointInvalid: The signature is invalid.
        """
        self._verify(line, _SIGNATURE_TYPE, 64, lambda _: checkpoint.text.encode(), ed25519)

    def verify_cosignature(
        self, checkpoint: Checkpoint, line: str, ed25519: VerifyEd25519 = verify_with_openssl
    ) -> int:
        """Verify a cosignature and return its timestamp in seconds since 1970.

        Raises:
            CheckpointInvalid: The cosignature is invalid.
        """
        head = self._verify(
            line,
            _COSIGNATURE_TYPE,
            72,
            lambda head: _cosignature_message(checkpoint.text, int.from_bytes(head, "big")),
            ed25519,
        )
        return int.from_bytes(head, "big")

    def _verify(
        self, line: str, kind: bytes, length: int, message: Callable[[bytes], bytes], ed25519: VerifyEd25519
    ) -> bytes:
        name, _, encoded = line.removeprefix(_PREFIX).partition(" ")
        try:
            data = base64.b64decode(encoded, validate=True)
            if not line.startswith(_PREFIX) or name != self.name or len(data) != 4 + length:
                raise ValueError
            if data[:4] != _key_id(self.name, kind, self.public_key):
                raise ValueError
            head, signature = data[4:-64], data[-64:]
            ed25519(self.public_key, signature, message(head))
        except (ValueError, InvalidSignature):
            raise CheckpointInvalid(f"the checkpoint signature of {self.name} is invalid") from None
        return head


class Signer:
    """Signs audit log checkpoints with a key that exists only in the memory of this partition process."""

    def __init__(self, attester: Attester, pool_id: str, partition: int, incarnation: int) -> None:
        self._key = Ed25519PrivateKey.generate()
        name = f"{pool_id}/partition/{partition}/{incarnation}"
        public_key = self._key.public_key().public_bytes_raw()
        certificate = attester.certify(_statement(name, public_key))
        self.public = SignerKey(name, public_key, certificate)

    def sign(self, checkpoint: Checkpoint) -> Note:
        return Note(checkpoint, (self._line(_SIGNATURE_TYPE, self._key.sign(checkpoint.text.encode())),))

    def cosign(self, checkpoint: Checkpoint) -> str:
        """Cosign another partition's checkpoint, and return the signature line to add to it."""
        seconds = int(time.time())
        signature = self._key.sign(_cosignature_message(checkpoint.text, seconds))
        return self._line(_COSIGNATURE_TYPE, seconds.to_bytes(8, "big") + signature)

    def _line(self, kind: bytes, data: bytes) -> str:
        key_id = _key_id(self.public.name, kind, self.public.public_key)
        return f"{_PREFIX}{self.public.name} {base64.b64encode(key_id + data).decode()}"
