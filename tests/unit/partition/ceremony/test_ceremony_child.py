"""G3, G4, G6: what the ceremony child process returns to a partition, and what it rejects."""

from __future__ import annotations

import os
from contextlib import closing

import pytest

from hsm_pool.common.secret import SecretBytes
from hsm_pool.errors import CeremonyState, ShareRefused
from hsm_pool.partition.ceremony import epochs
from hsm_pool.partition.ceremony.parent import CeremonyChild
from hsm_pool.partition.store.sealing import PoolKeys
from mhsm.ceremony.v1 import ceremony_pb2
from security_domain import container, domain
from security_domain.azure import document, transfer_key
from security_domain.azure import domain as azure_domain
from security_domain.azure import submission as azure_submission
from security_domain.azure.restore_blob import make_restore_blob
from security_domain.submission import RECOVERY, VERIFICATION, make_submission
from tests.support.running_pool import TestOfficer

pytestmark = pytest.mark.slow

POOL, ATTEMPT = "p" * 32, bytes(16)


def create_domain(officers: list[TestOfficer], pool_id: str = POOL) -> domain.NewDomain:
    return domain.create(pool_id, 1, [officer.certificate_der for officer in officers], 2)


def opened(
    officers: list[TestOfficer], new: domain.NewDomain, keys: PoolKeys, *, purpose: str
) -> ceremony_pb2.SubmitResult:
    """Have a quorum of officers unseal the given stored keys."""
    sealed = epochs.sealed(container.parse(new.file), keys, 1)
    command = ceremony_pb2.OpenCommand(
        security_domain_file=new.file,
        attempt_id=ATTEMPT,
        purpose=purpose,
        sealed_pool_keys=sealed.sealed_pool_keys,
        epoch=1,
    )
    with closing(CeremonyChild()) as child:
        begun = child.ask(ceremony_pb2.CeremonyRequest(open=command)).begin
        for officer in officers[:2]:
            submission = make_submission(
                new.file, officer.key, ATTEMPT, begun.exchange_public_key, purpose, b""
            )
            submit = ceremony_pb2.SubmitCommand(submission=submission)
            response = child.ask(ceremony_pb2.CeremonyRequest(submit=submit)).submit
    return response


@pytest.mark.parametrize("purpose", [RECOVERY, VERIFICATION])
def test_keys_not_sealed_by_a_partition_are_rejected(
    purpose: str, officers: list[TestOfficer], other_officers: list[TestOfficer]
) -> None:
    """G3, G6: an attacker who controls the store can seal known keys to the public recovery key.

    If a partition adopted them as the pool's keys, the attacker could read every key created later.
    """
    new = create_domain(officers)
    own = PoolKeys.generate(POOL, 1, SecretBytes(new.backup_private_key.reveal()))
    result = opened(officers, new, own, purpose=purpose)
    assert result.complete
    assert bool(result.pool_keys_secret) is (purpose == RECOVERY)
    other = create_domain(other_officers)
    for backup_key in (os.urandom(32), other.backup_private_key.reveal()):
        forged = PoolKeys.generate(POOL, 1, SecretBytes(backup_key))
        with pytest.raises(CeremonyState, match="not encrypted by a partition"):
            opened(officers, new, forged, purpose=purpose)
    without = PoolKeys.generate(POOL, 2, SecretBytes(new.backup_private_key.reveal()))
    with pytest.raises(CeremonyState, match="not encrypted by a partition"):
        opened(officers, new, without, purpose=purpose)


def test_restore_blob_cannot_replace_the_announced_file(
    officers: list[TestOfficer], other_officers: list[TestOfficer]
) -> None:
    """G4: a blob from another domain cannot complete a ceremony that one domain's officers began."""
    others = other_officers
    documents = []
    for people, pool_id in ((officers, POOL), (others, "q" * 32)):
        new = create_domain(people, pool_id)
        certificates = [officer.certificate_der for officer in people]
        documents.append(azure_domain.make(new.core, new.file, certificates, 2))
    announced, other = documents
    command = ceremony_pb2.OpenCommand(
        azure_security_domain_file=announced,
        attempt_id=ATTEMPT,
        purpose=RECOVERY,
        transfer_key_name="mhsm-new",
    )
    with closing(CeremonyChild()) as child:
        begun = child.ask(ceremony_pb2.CeremonyRequest(open=command)).begin
        submission = azure_submission.make_submission(
            document.parse(announced),
            officers[0].key,
            officers[0].certificate_der,
            ATTEMPT,
            begun.exchange_public_key,
            RECOVERY,
            b"",
        )
        submit = ceremony_pb2.SubmitCommand(submission=submission)
        assert child.ask(ceremony_pb2.CeremonyRequest(submit=submit)).submit.accepted == 1
        keys = [(officer.key, officer.certificate_der) for officer in others[:2]]
        certificate = transfer_key.parse_transfer_key(begun.transfer_key)
        blob = make_restore_blob(document.parse(other), keys, certificate)
        with pytest.raises(ShareRefused, match="does not accept a restore blob"):
            child.ask(ceremony_pb2.CeremonyRequest(upload=ceremony_pb2.UploadCommand(restore_blob=blob)))
