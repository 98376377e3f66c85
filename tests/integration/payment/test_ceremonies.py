"""Changes to the LMKs need officers of the security domain, and the transcript shows only check values."""

from __future__ import annotations

import dataclasses
import os
import uuid

import pytest

from hsm_pool.errors import CeremonyState, InvalidField, KeyExists, OperationNotPermitted, ShareRefused
from hsm_pool.partition.payment import approvals, limits
from hsm_pool.partition.payment.ceremonies import Ceremonies, state_name
from hsm_pool.partition.payment.crypto.ciphers import aes, xor
from hsm_pool.partition.payment.lmks import State
from mhsm.payment.v1 import payment_pb2 as pb
from mhsm.payment.v1.stored_pb2 import StoredActivity, StoredLmks
from security_domain.container import OfficerEntry
from tests.integration.payment.hsm import variant_key
from tests.integration.payment.requests import KEYS


class Pool:
    """Runs each step on a copy of the state, and keeps the copy only if the step succeeds."""

    def __init__(self, officers):
        self.keys = [officer.key for officer in officers]
        self.officers = [
            OfficerEntry(n, f"officer-{n}", o.certificate_der, "", b"") for n, o in enumerate(officers)
        ]
        self.lmks, self.activity, self.now_ms = StoredLmks(), StoredActivity(), 0

    def step(self, change):
        copies = (type(part).FromString(part.SerializeToString()) for part in (self.lmks, self.activity))
        state = Ceremonies(*copies, self.now_ms)
        result = change(state)
        self.lmks, self.activity = state.lmks, state.activity
        return result

    def begin(self, request_id="", **fields):
        return self.step(
            lambda state: state.begin(request_id or str(uuid.uuid4()), pb.Proposal(**fields), "admin", "pool")
        )

    def approve(self, ceremony, key, component=b"", signed=None):
        signature = approvals.sign(key, ceremony, signed or component)
        return self.step(
            lambda state: state.approve(ceremony.ceremony_id, self.officers, signature, component)
        )[0]

    def complete(self, **fields):
        ceremony = self.begin(**fields)
        return [self.approve(ceremony, key) for key in self.keys[: ceremony.required]][-1]


@pytest.fixture
def pool(officers):
    return Pool(officers)


def test_an_lmk_is_the_xor_of_the_components_of_different_officers(pool, other_officers):
    first, second, third = (os.urandom(32) for _ in range(3))
    ceremony = pool.begin(create_lmk=pb.CreateLmk(components=2))
    pool.approve(ceremony, pool.keys[0], first)
    assert len(pool.approve(ceremony, pool.keys[0], first).approvals) == 1  # a retry
    for key, component, signed in (
        (pool.keys[0], second, None),
        (pool.keys[1], first, None),
        (pool.keys[1], bytes(32), None),
        (pool.keys[1], third, second),
        (other_officers[0].key, second, None),
    ):
        with pytest.raises(ShareRefused):
            pool.approve(ceremony, key, component, signed)
    assert not pool.lmks.current
    done = pool.approve(ceremony, pool.keys[1], second)
    assert dict(pool.lmks.current) == {0: xor(first, second)}
    assert done.check_value == aes(xor(first, second)).check_value(16)
    assert [entry.component_check_value for entry in done.approvals] == [
        aes(c).check_value(16) for c in (first, second)
    ]
    assert not any(
        secret in pool.activity.SerializeToString() for secret in (first, second, xor(first, second))
    )
    with pytest.raises(CeremonyState, match="complete"):
        pool.approve(ceremony, pool.keys[2], third)


def load_key(usage="K0", algorithm="T2", mode_of_use="N", exportability="S"):
    return pb.LoadKey(
        usage=usage, algorithm=algorithm, mode_of_use=mode_of_use, exportability=exportability, components=2
    )


@pytest.mark.parametrize(("usage", "key_type"), [("K0", "000"), ("51", "002"), ("C0", "402"), ("E2", "309")])
def test_a_key_is_formed_from_clear_components_under_the_variant_lmk(pool, usage, key_type):
    pool.begin(create_lmk=pb.CreateLmk(test=True, variant=True))
    ceremony = pool.begin(load_key=load_key(usage))
    assert f"key type {key_type}" in ceremony.statement
    first, second = bytes.fromhex(KEYS["V1"]), bytes.fromhex(KEYS["V2"])
    pool.approve(ceremony, pool.keys[0], first)
    done = pool.approve(ceremony, pool.keys[1], second)
    assert done.result == variant_key(xor(first, second).hex(), key_type)


@pytest.mark.parametrize("fields", [{"algorithm": "A1"}, {"mode_of_use": "E"}, {"exportability": "N"}])
def test_the_variant_lmk_rejects_attributes_that_it_cannot_record(pool, fields):
    pool.begin(create_lmk=pb.CreateLmk(test=True, variant=True))
    with pytest.raises(InvalidField, match="variant LMK"):
        pool.begin(load_key=load_key(**fields))


def test_a_signature_is_valid_for_one_ceremony_only(pool):
    request_id = str(uuid.uuid4())
    earlier = pool.begin(request_id, create_lmk=pb.CreateLmk())
    assert pool.begin(request_id, create_lmk=pb.CreateLmk()) == earlier
    pool.activity.Clear()  # as after a restore
    pool.begin(request_id, create_lmk=pb.CreateLmk())
    with pytest.raises(ShareRefused):
        pool.approve(earlier, pool.keys[0])


@pytest.mark.parametrize("second", [0, 1], ids=["the same officer", "another officer"])
def test_an_approval_does_not_count_after_its_certificate_is_replaced(pool, second):
    ceremony = pool.begin(create_lmk=pb.CreateLmk())
    pool.approve(ceremony, pool.keys[0])
    pool.officers[0] = dataclasses.replace(pool.officers[0], thumbprint="renewed")
    with pytest.raises(CeremonyState, match="replaced"):
        pool.approve(ceremony, pool.keys[second])
    assert not pool.lmks.current


def test_the_repr_of_the_state_has_no_lmk_or_component():
    state = Ceremonies(StoredLmks(current={0: b"L" * 32}), StoredActivity(partial_key=b"C" * 32), 0)
    assert "LLLL" not in repr(state)
    assert "CCCC" not in repr(state)


def test_an_expired_or_cancelled_ceremony_discards_its_components(pool):
    for end in ("expired", "cancelled"):
        ceremony = pool.begin(create_lmk=pb.CreateLmk(components=2))
        pool.approve(ceremony, pool.keys[0], os.urandom(32))
        with pytest.raises(CeremonyState, match="pending"):
            pool.begin(create_lmk=pb.CreateLmk())
        if end == "expired":
            pool.now_ms += 1000 * limits.CEREMONY_SECONDS
        pool.step(lambda state, c=ceremony, e=end: e == "expired" or state.cancel(c.ceremony_id))
        assert not pool.activity.partial_key
        with pytest.raises(CeremonyState, match=end):
            pool.approve(ceremony, pool.keys[1], os.urandom(32))


def test_test_and_live_lmks_never_share_a_pool(pool):
    live = pool.begin(create_lmk=pb.CreateLmk())
    pool.approve(live, pool.keys[0])
    assert state_name(pool.begin(lmk_id=1, create_lmk=pb.CreateLmk(test=True))) == "complete"
    with pytest.raises(OperationNotPermitted):
        pool.approve(live, pool.keys[1])
    pool.step(lambda state: state.cancel(live.ceremony_id))
    pool.complete(lmk_id=1, delete_lmk=pb.DeleteLmk())
    pool.complete(create_lmk=pb.CreateLmk())
    with pytest.raises(OperationNotPermitted):
        pool.begin(lmk_id=1, create_lmk=pb.CreateLmk(test=True, variant=True))
    with pytest.raises(InvalidField):
        pool.begin(lmk_id=1, create_lmk=pb.CreateLmk(variant=True))


def test_a_change_keeps_the_old_lmk_and_ends_the_authorized_state(pool):
    pool.complete(create_lmk=pb.CreateLmk())
    before = pool.lmks.current[0]
    pool.complete(authorize=pb.Authorize(activities=["export.ZPK"], seconds=60))
    state = State.load(pool.lmks, pool.activity)
    assert [state.activities(state.current["00"], ms) for ms in (59_999, 60_000)] == [{"export.ZPK"}, set()]
    pool.complete(create_lmk=pb.CreateLmk(replace=True))
    assert (pool.lmks.old[0], list(pool.activity.authorizations)) == (before, [])
    with pytest.raises(KeyExists):
        pool.begin(create_lmk=pb.CreateLmk(replace=True))
    pool.complete(delete_lmk=pb.DeleteLmk(old_only=True))
    assert (list(pool.lmks.current), list(pool.lmks.old)) == ([0], [])


def test_only_recent_transcripts_are_kept_but_never_at_the_cost_of_a_pending_ceremony(pool):
    pool.begin(create_lmk=pb.CreateLmk(test=True))
    pending = pool.begin(authorize=pb.Authorize(activities=["import"], seconds=60))
    for _ in range(2 * limits.CEREMONIES_KEPT):
        pool.begin(end_authorization=pb.EndAuthorization())
    assert len(pool.activity.ceremonies) == limits.CEREMONIES_KEPT
    assert [state_name(pool.approve(pending, key)) for key in pool.keys[:2]] == ["pending", "complete"]


@pytest.mark.parametrize(
    "fields",
    [
        {},
        {"lmk_id": 10, "create_lmk": pb.CreateLmk()},
        {"lmk_id": 1, "create_lmk": pb.CreateLmk(test=True, components=1)},
        {"authorize": pb.Authorize(activities=["everything"], seconds=1)},
        {"authorize": pb.Authorize(activities=["import"], seconds=limits.AUTHORIZED_SECONDS_MAX + 1)},
        {"encrypt_table": pb.EncryptTable(table="0" * 16)},
        {
            "load_key": pb.LoadKey(
                usage="K1\n", algorithm="A3", mode_of_use="N", exportability="N", components=2
            )
        },
        {"load_key": pb.LoadKey(usage="K1", algorithm="A3", mode_of_use="", exportability="N", components=2)},
    ],
)
def test_an_invalid_proposal_is_rejected(pool, fields):
    pool.begin(create_lmk=pb.CreateLmk(test=True))
    with pytest.raises(InvalidField):
        pool.begin(**fields)
