"""G4, G6: the shares, restore blobs and stored keys that the ceremony child rejects.

The child's state machine runs in this process. test_ceremony_child.py starts the real process.
"""

from __future__ import annotations

import pytest

from hsm_pool.common.secret import SecretBytes
from hsm_pool.partition.ceremony import child
from hsm_pool.partition.store.sealing import PoolKeys
from mhsm.ceremony.v1.ceremony_pb2 import CeremonyRequest, OpenCommand
from security_domain import container, domain
from security_domain.azure import document, transfer_key
from security_domain.azure import domain as azure_domain
from security_domain.azure import submission as azure_submission
from security_domain.azure.restore_blob import make_restore_blob
from security_domain.errors import InvalidFile, SubmissionRefused
from security_domain.recovery import seal_pool_keys
from security_domain.submission import (
    DISK_RECOVERY,
    RECOVERY,
    SHARE_ROTATION,
    VERIFICATION,
    make_submission,
    officers_digest,
)

POOL_ID = "p" * 32
ATTEMPT_ID = bytes(16)


class Domain:
    """A security domain in both formats, and its officers."""

    def __init__(self, officers):
        self.officers = officers
        self.certificates = [officer.certificate_der for officer in officers]
        new = domain.create(POOL_ID, 1, self.certificates, 2)
        self.backup_key = new.backup_private_key.reveal()
        self.file = new.file
        self.azure_file = azure_domain.make(new.core, new.file, self.certificates, 2)

    def submit(self, ceremony, index, form="native", purpose=RECOVERY, detail=b""):
        officer = self.officers[index]
        attempt = (ATTEMPT_ID, ceremony.begun(()).begin.exchange_public_key, purpose, detail)
        if form == "native":
            return ceremony.submit(make_submission(self.file, officer.key, *attempt))
        parsed = document.parse(self.azure_file)
        return ceremony.submit(
            azure_submission.make_submission(parsed, officer.key, officer.certificate_der, *attempt)
        )

    def upload(self, ceremony):
        certificate = transfer_key.parse_transfer_key(ceremony.begun(()).begin.transfer_key)
        keys = [(officer.key, officer.certificate_der) for officer in self.officers[:2]]
        return ceremony.upload(make_restore_blob(document.parse(self.azure_file), keys, certificate))


@pytest.fixture(scope="module")
def own(officers):
    return Domain(officers)


def start(file=b"", azure_file=b"", purpose=RECOVERY, **fields):
    command = OpenCommand(
        security_domain_file=file,
        azure_security_domain_file=azure_file,
        attempt_id=ATTEMPT_ID,
        purpose=purpose,
        **fields,
    )
    return child._Ceremony(CeremonyRequest(open=command))


def test_a_share_is_rejected_without_a_file_in_its_format(own):
    with pytest.raises(SubmissionRefused):
        own.submit(start(own.file), 0, "azure")


@pytest.mark.parametrize(("form", "other_form"), [("native", "azure"), ("azure", "native")])
def test_all_shares_must_have_the_same_format(own, form, other_form):
    ceremony = start(own.file, own.azure_file)
    own.submit(ceremony, 0, form)
    with pytest.raises(SubmissionRefused):
        own.submit(ceremony, 1, other_form)
    assert own.submit(ceremony, 1, form).complete


def test_a_ceremony_without_a_transfer_key_rejects_a_restore_blob(own):
    with pytest.raises(SubmissionRefused):
        start(own.file).upload(b"{}")


@pytest.mark.slow
def test_a_restore_blob_cannot_replace_an_announced_azure_file(own, officers):
    other = Domain(officers)
    assert other.upload(start(transfer_key_name="mhsm-new")).complete
    with pytest.raises(SubmissionRefused):
        other.upload(start(azure_file=own.azure_file, transfer_key_name="mhsm-new"))


@pytest.mark.slow
def test_a_new_pool_stores_only_the_file_that_the_quorum_decrypted(own):
    """The other file has the same secret, but nobody has proved that its shares can be decrypted."""
    rotation = start(own.file, new_officer_certificates_der=own.certificates, new_required=3)
    detail = officers_digest(rotation.new_thumbprints, 3)
    own.submit(rotation, 0, purpose=SHARE_ROTATION, detail=detail)
    other_file = own.submit(rotation, 1, purpose=SHARE_ROTATION, detail=detail).next_security_domain_file
    assert own.upload(start(own.file, transfer_key_name="mhsm-new")).complete
    with pytest.raises(InvalidFile, match="does not match"):
        own.upload(start(other_file, transfer_key_name="mhsm-new"))


@pytest.mark.parametrize("change", ["backup key", "generation", "encoding"])
def test_stored_pool_keys_must_contain_the_backup_key(own, change):
    def pool_keys(generation, backup_key):
        return PoolKeys.generate(POOL_ID, generation, SecretBytes(backup_key)).export().reveal()

    def unlock(plaintext):
        sealed = seal_pool_keys(container.parse(own.file).recovery_public_key, POOL_ID, 1, 1, plaintext)
        ceremony = start(own.file, sealed_pool_keys=sealed, epoch=1)
        own.submit(ceremony, 0)
        return own.submit(ceremony, 1).pool_keys_secret

    genuine = pool_keys(1, own.backup_key)
    changed = {
        "backup key": pool_keys(1, bytes(32)),
        "generation": pool_keys(2, own.backup_key),
        "encoding": b"\xff",
    }
    assert unlock(genuine) == genuine
    with pytest.raises(InvalidFile, match="tampered"):
        unlock(changed[change])


@pytest.mark.parametrize("purpose", [RECOVERY, DISK_RECOVERY, VERIFICATION, SHARE_ROTATION])
def test_only_a_recovery_returns_a_key(own, purpose):
    is_recovery = purpose in (RECOVERY, DISK_RECOVERY)
    command = OpenCommand(security_domain_file=own.file, attempt_id=ATTEMPT_ID, purpose=purpose)
    detail = b""
    if purpose == DISK_RECOVERY:
        detail = bytes(32)
        command.disk_digest = detail
    if purpose == SHARE_ROTATION:
        command.new_officer_certificates_der.extend(own.certificates)
        command.new_required = 3
        detail = officers_digest([each.thumbprint for each in container.parse(own.file).officers], 3)
    ceremony = child._Ceremony(CeremonyRequest(open=command))
    _, result = (own.submit(ceremony, index, purpose=purpose, detail=detail) for index in range(2))
    assert result.complete == (purpose != SHARE_ROTATION)
    assert result.backup_private_key == (own.backup_key if is_recovery else b"")
