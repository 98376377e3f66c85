"""G4, G8: decrypted secrets, ceremony purposes and key files that the library rejects."""

from __future__ import annotations

import pytest
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from security_domain import domain, key_files, password_encryption
from security_domain.errors import InvalidFile, QuorumMissing, SubmissionRefused, UnreadableFile
from security_domain.recovery import Recovery
from security_domain.submission import RECOVERY, SHARE_ROTATION, AttemptContext


def test_a_recovery_accepts_only_its_own_secrets_and_only_once(officers) -> None:
    certificates = [officer.certificate_der for officer in officers]
    own, other = (domain.create("p" * 32, 1, certificates, 2) for _ in range(2))
    recovery = Recovery(own.file, bytes(16))
    with pytest.raises(InvalidFile, match="key-check value"):
        recovery.accept(other.core)
    with pytest.raises(QuorumMissing):
        recovery.backup_private_key()
    recovery.accept(own.core)
    assert recovery.backup_private_key().reveal() == own.backup_private_key.reveal()
    with pytest.raises(SubmissionRefused, match="already complete"):
        recovery.accept(own.core)


@pytest.mark.parametrize(
    ("purpose", "detail"), [("other", b""), (SHARE_ROTATION, b""), (RECOVERY, bytes(32))]
)
def test_the_detail_must_fit_a_known_purpose(purpose: str, detail: bytes) -> None:
    with pytest.raises(SubmissionRefused, match="purpose"):
        AttemptContext(bytes(16), bytes(32), purpose, detail)


def test_an_unusable_key_file_is_explained(officers) -> None:
    keys = [
        officer.key.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo)
        for officer in officers
    ]
    with pytest.raises(UnreadableFile, match="3 public keys"):
        key_files.public_key(b"".join(keys))
    with pytest.raises(UnreadableFile, match="at most"):
        key_files.public_key(keys[0].ljust(key_files.FILE_BYTES_MAX + 1))
    with pytest.raises(UnreadableFile, match="PuTTY"):
        key_files.private_key(b"PuTTY-User-Key-File-3: ssh-rsa\n", None)
    with pytest.raises(UnreadableFile, match="DEK-Info"):
        password_encryption.legacy_pem("UNKNOWN-CBC,00")
