"""G7: the audit record of each submitted share names its officer."""

from __future__ import annotations

from hsm_pool.partition.audit.record import Operation
from hsm_pool.partition.ceremony.ceremonies import Ceremonies
from hsm_pool.partition.core.access.roles import Access, DataAction
from hsm_pool.partition.store.committer import Requester
from security_domain import container, domain
from security_domain.submission import SHARE_ROTATION, make_submission, officers_digest
from tests.support.provisioned_partition import activated
from tests.support.running_pool import TestOfficer

ACCESS = Access(("client/administrator",), DataAction.SECURITY_DOMAIN_UPLOAD)


def test_old_officer_who_completes_the_quorum_is_audited(
    officers: list[TestOfficer], other_officers: list[TestOfficer]
) -> None:
    """That officer's share creates the new file, for which no share has been submitted yet."""
    old, new = officers, other_officers
    file = domain.create("p" * 32, 1, [officer.certificate_der for officer in old], 2).file
    held = Ceremonies(activated(file))
    try:
        begun = held.rotate_shares([officer.certificate_der for officer in new], 2)
        detail = officers_digest(begun.new_officers, 2)
        for phase, people in ((file, old), (None, new[:1])):
            submitted_for = phase or held.current().file  # type: ignore[union-attr]
            for officer, entry in zip(people[:2], container.parse(submitted_for).officers, strict=False):
                submission = make_submission(
                    submitted_for,
                    officer.key,
                    begun.attempt_id,
                    begun.exchange_public_key,
                    SHARE_ROTATION,
                    detail,
                )
                operation = Operation("", "client/administrator")
                held.submit_share(begun.attempt_id, submission, Requester(ACCESS, operation))
                assert operation.officer == entry.thumbprint
    finally:
        held.close()
