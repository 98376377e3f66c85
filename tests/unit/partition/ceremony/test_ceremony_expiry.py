"""G3, G4: an unfinished attempt expires, and its child process exits."""

from __future__ import annotations

from typing import Any

import pytest

from hsm_pool import limits
from hsm_pool.errors import CeremonyState
from hsm_pool.partition.audit.record import Operation
from hsm_pool.partition.ceremony import ceremonies, ceremony_attempts
from hsm_pool.partition.core.access.roles import Access, DataAction
from hsm_pool.partition.runtime.status import PartitionState, Status
from hsm_pool.partition.store.committer import Requester
from security_domain.submission import ACTIVATION, make_submission
from tests.support.provisioned_partition import provisioned
from tests.support.running_pool import TestOfficer, until

pytestmark = pytest.mark.slow

REQUESTER = Requester(
    Access(("client/administrator",), DataAction.SECURITY_DOMAIN_UPLOAD),
    Operation("", "client/administrator"),
)


def test_idle_attempt_expires_and_its_child_exits(
    monkeypatch: pytest.MonkeyPatch, officers: list[TestOfficer]
) -> None:
    """G3, G4: expiry needs no call, and the status no longer shows the attempt's shares."""
    start_child, children = ceremony_attempts.start_child, []

    def start_and_record(*arguments: Any) -> Any:
        """Check the child before the expiry timer starts."""
        child, response = start_child(*arguments)
        assert child.alive
        children.append(child)
        return child, response

    monkeypatch.setattr(ceremony_attempts, "start_child", start_and_record)
    held = ceremonies.Ceremonies(provisioned())
    try:
        begun = held.download([officer.certificate_der for officer in officers], 2, "r" * 36, 1)
        (child,) = children
        until(lambda: held._attempts.current is None, 30, "the end of the attempt")
        assert not child.alive
        assert held.accepted_shares == 0
        with pytest.raises(CeremonyState):
            held.cancel(begun.attempt_id)
    finally:
        held.close()


@pytest.mark.parametrize("lifetime", [0, limits.CEREMONY_SECONDS_MAX])
def test_an_expired_exchange_key_is_gone(
    lifetime: int, monkeypatch: pytest.MonkeyPatch, officers: list[TestOfficer]
) -> None:
    """Uses a real child and real shares; only the partition and the clock are stubs."""
    now = [1000.0]
    monkeypatch.setattr(ceremony_attempts, "boot_time", lambda: now[0])
    partition = provisioned()
    held = ceremonies.Ceremonies(partition)
    try:
        begun = held.download([officer.certificate_der for officer in officers], 2, "r" * 36, lifetime)
        submissions = [
            make_submission(begun.file, officer.key, begun.attempt_id, begun.exchange_public_key, ACTIVATION)
            for officer in officers
        ]
        assert held.submit_share(begun.attempt_id, submissions[0], REQUESTER).accepted == 1
        now[0] += (lifetime or limits.CEREMONY_SECONDS) - 1
        assert held.submit_share(begun.attempt_id, submissions[1], REQUESTER).accepted == 2
        assert (current := held.current())
        assert current.accepted == 2
        now[0] += 2
        with pytest.raises(CeremonyState):
            held.submit_share(begun.attempt_id, submissions[2], REQUESTER)
        assert held.current() is None
        again = held.download([officer.certificate_der for officer in officers], 2, "r" * 36)
        assert again.exchange_public_key != begun.exchange_public_key
        assert again.file != begun.file, "nothing of the first attempt is left"
        partition.status = Status(PartitionState.SERVING)  # another partition was activated meanwhile
        assert held.current() is None
    finally:
        held.close()


def test_timer_expires_only_its_own_attempt(officers: list[TestOfficer]) -> None:
    """G4: a timer may fire and wait for the lock while its attempt is cancelled and another begins."""
    certificates = [officer.certificate_der for officer in officers]
    held = ceremonies.Ceremonies(provisioned())
    try:
        begun = held.download(certificates, 2, "r" * 36)
        first = held._attempts.current
        assert first is not None
        held.cancel(begun.attempt_id)
        held.download(certificates, 2, "s" * 36)
        second = held._attempts.current
        assert second is not None
        held._attempts._expire(first)
        assert held._attempts.current is second
        assert second.child.alive
        held._attempts._expire(second)
        assert held._attempts.current is None
        assert not second.child.alive
    finally:
        held.close()
