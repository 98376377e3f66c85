"""Verification, rotation of shares and recovery in a new pool, on real processes (G1, G4, G8)."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from hsm_pool.errors import AlreadyActivated, CeremonyState, InvalidField, ShareRefused
from mhsm.keys.v1 import keys_pb2
from mhsm.security_domain.v1 import security_domain_pb2
from security_domain import container
from tests.support.running_pool import RunningPool, TestOfficer, changes, make_officers, until
from tests.support.store_access import StoreAccess

pytestmark = [pytest.mark.pool, pytest.mark.slow]

EC = {"key_type": keys_pb2.KEY_TYPE_EC, "curve": keys_pb2.CURVE_P256}
DIGEST = bytes(32)
Ceremony = security_domain_pb2.Ceremony


def submit(client: Any, pool: RunningPool, begun: Ceremony, officers: list[TestOfficer]) -> Ceremony:
    """Submit these officers' shares; return the ceremony after the last one."""
    after = begun
    for officer in officers:
        after = client.submit_share(begun.partition_index, begun.attempt_id, pool.submission(officer, begun))
    return after


def lock(pool: RunningPool) -> None:
    """Kill everything and wait until the pool is locked."""
    pool.kill_everything()
    pool.await_states(["LOCKED"] * 3)


@pytest.fixture
def recovered(make_pool, make_api_pool, officers: list[TestOfficer]) -> RunningPool:
    """A new pool, into which a quorum has brought the security domain of a lost one."""
    lost = make_api_pool()
    lost.activate(officers, 2)
    lost.down()
    pool = make_pool(attended=True)
    pool.file = lost.file
    with pool.client("administrator") as client:
        with pytest.raises(InvalidField):
            client.init_recovery(0, lost.file[:-1])
        begun = client.init_recovery(0, lost.file)
        assert begun.pool_id == container.parse(lost.file).pool_id != pool.connection.pool_id
        assert not submit(client, pool, begun, officers[:1]).complete
        assert pool.states() == ["PROVISIONED"] * 3
        assert submit(client, pool, begun, officers[2:]).complete
    pool.await_states(["SERVING"] * 3)
    return pool


@pytest.mark.full
def test_a_quorum_is_proved_and_nothing_changes(pool: RunningPool) -> None:
    """G4: a proof needs a quorum, leaves no child behind and changes neither header nor keys."""
    with pool.client("administrator") as client:
        sequence = changes(client.partition_status(0))
        begun = client.verify_security_domain(1)
        assert begun.security_domain_file == pool.file
        assert pool.ceremony_child(1) is not None
        seen = client.get_ceremony(1)
        assert (seen.purpose, seen.accepted) == (security_domain_pb2.CEREMONY_PURPOSE_VERIFICATION, 0)
        with pytest.raises(CeremonyState):
            client.rotate_shares([officer.certificate_der for officer in pool.officers], 2, 1)
        first = submit(client, pool, begun, pool.officers[:1])
        assert not first.complete
        assert list(client.get_ceremony(1).accepted_officers) == list(first.accepted_officers)
        with pytest.raises(ShareRefused):
            submit(client, pool, begun, pool.officers[:1])
        assert submit(client, pool, begun, pool.officers[2:]).complete
        assert client.get_ceremony(1) is None
        assert pool.ceremony_child(1) is None
        assert changes(client.partition_status(0)) == sequence
    assert pool.states() == ["SERVING"] * 3


@pytest.mark.pool(own=True)
def test_new_shares_unlock_after_a_rotation_and_old_ones_do_not(
    recovered: RunningPool, officers: list[TestOfficer], other_officers: list[TestOfficer]
) -> None:
    """G4: after a rotation the new quorum unlocks; a share of the old file is refused and named."""
    pool = recovered
    with pool.client() as user:
        user.create_key("kept", **EC)
    old_file, new = pool.file, [*other_officers, *make_officers(1)]
    with pool.client("administrator") as client:
        begun = client.rotate_shares(
            [officer.certificate_der for officer in new], 3, 2, all_new_officers=False
        )
        middle = submit(client, pool, begun, officers[1:])
        assert not middle.complete
        assert middle.security_domain_file != old_file
        assert client.partition_status(2).required == 2, "not in force before the new quorum was proved"
        with pytest.raises(ShareRefused):  # an old officer has no share of the new file
            client.submit_share(2, begun.attempt_id, pool.submission(officers[0], begun))
        assert submit(client, pool, middle, new[:3]).complete
        # Every partition knows the new header as soon as it has applied the transaction.
        until(lambda: all(client.partition_status(i).required == 3 for i in range(3)), 10, "new header")
    parsed, before = container.parse(middle.security_domain_file), container.parse(old_file)
    assert parsed.sharing == before.sharing + 1
    assert parsed.recovery_public_key == before.recovery_public_key
    lock(pool)
    with pool.client("administrator") as client:
        begun = client.init_recovery(0)
        assert begun.security_domain_file == middle.security_domain_file
        stale = Ceremony()
        stale.CopyFrom(begun)
        stale.security_domain_file = old_file
        with pytest.raises(ShareRefused):
            client.submit_share(0, begun.attempt_id, pool.submission(officers[0], stale))
        assert submit(client, pool, begun, new[1:]).complete
    pool.await_states(["SERVING"] * 3)
    with pool.client() as user:
        user.sign("keys/kept", "ES256", DIGEST)
    pool.down()


@pytest.mark.full
def test_a_rolled_back_header_is_detected(
    make_pool: Callable[..., RunningPool], officers: list[TestOfficer]
) -> None:
    """G6: partitions refuse to serve if the old header is written back, alone or with its matching head."""
    pool = make_pool(attended=True)
    pool.activate(officers, 2)
    with StoreAccess(pool.connection) as store:
        old = store.dump()["header"]
    new = make_officers(3)
    with pool.client("administrator") as client:
        begun = client.rotate_shares(
            [officer.certificate_der for officer in new], 2, 0, all_new_officers=False
        )
        middle = submit(client, pool, begun, officers[:2])
        assert submit(client, pool, middle, new[:2]).complete
    with StoreAccess(pool.connection) as store:
        assert store.dump()["header"] != old
        store.write({"header": old})
    pool.await_states(["QUARANTINED"] * 3)
    assert "header" in pool.status(0).state_reason
    pool.down()


@pytest.mark.full
def test_a_share_submitted_for_a_proof_cannot_authorize_a_rotation(
    pool: RunningPool, officers: list[TestOfficer]
) -> None:
    """G4: an administrator who asks for a proof but starts a rotation to their own officers gets nothing."""
    own = make_officers(3)
    with pool.client("administrator") as client:
        begun = client.rotate_shares([officer.certificate_der for officer in own], 2, 0)
        ceremony = security_domain_pb2.Ceremony()
        ceremony.CopyFrom(begun)
        ceremony.purpose = security_domain_pb2.CEREMONY_PURPOSE_VERIFICATION
        others = security_domain_pb2.Ceremony()
        others.CopyFrom(begun)
        others.new_officers[0] = begun.new_officers[1]
        fewer = security_domain_pb2.Ceremony()
        fewer.CopyFrom(begun)
        fewer.new_required = 3
        for officer in officers:
            for variant in (ceremony, others, fewer):
                with pytest.raises(ShareRefused, match="approved a different"):
                    client.submit_share(0, begun.attempt_id, pool.submission(officer, variant))
        assert client.get_ceremony(0).accepted == 0
        client.cancel_ceremony(0, begun.attempt_id)
        proof = client.verify_security_domain(0)
        ceremony.CopyFrom(proof)
        ceremony.purpose = security_domain_pb2.CEREMONY_PURPOSE_RECOVERY
        with pytest.raises(ShareRefused, match="approved a different"):
            client.submit_share(0, proof.attempt_id, pool.submission(officers[0], ceremony))
        client.cancel_ceremony(0, proof.attempt_id)


@pytest.mark.full
def test_only_one_of_two_concurrent_share_rotations_succeeds(
    make_pool: Callable[..., RunningPool], officers: list[TestOfficer]
) -> None:
    """G4: the chain rejects the second rotation, and the current file is the first one's."""
    pool = make_pool(attended=True)
    pool.activate(officers, 2)
    sets = [make_officers(3), make_officers(3)]
    with pool.client("administrator") as client:
        middles = []
        for index, new in enumerate(sets):
            begun = client.rotate_shares(
                [officer.certificate_der for officer in new], 2, index, all_new_officers=False
            )
            middles.append(submit(client, pool, begun, officers[:2]))
        assert submit(client, pool, middles[0], sets[0][:2]).complete
        with pytest.raises(CeremonyState):
            submit(client, pool, middles[1], sets[1][:2])
        assert client.verify_security_domain(2).security_domain_file == middles[0].security_domain_file
    pool.down()


@pytest.mark.full
@pytest.mark.pool(own=True)
def test_a_lost_pools_domain_is_recovered_in_a_new_pool(
    recovered: RunningPool, officers: list[TestOfficer]
) -> None:
    """G4: the new pool is active, and the same officers unlock it later."""
    with recovered.client("administrator") as client, pytest.raises(AlreadyActivated):
        client.download_security_domain([officer.certificate_der for officer in officers], 3)
    with recovered.client() as user:
        user.create_key("new", **EC)
    lock(recovered)
    recovered.unlock(officers[:2], partition=1)
    with recovered.client() as user:
        user.sign("keys/new", "ES256", DIGEST)
