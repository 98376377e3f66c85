"""G7: a backup states a digest of its content, and its restore accounts for what the pool has stored."""

from __future__ import annotations

import json
import random
import uuid
from dataclasses import fields, replace

import pytest

from hsm_pool import limits
from hsm_pool.common.difference_kinds import DifferenceKind as Kind
from hsm_pool.common.secret import SecretBytes
from hsm_pool.errors import BackupRefused, StoreUnavailable
from hsm_pool.partition.backup import accounts, content_digest, contents, principals
from hsm_pool.partition.core.cluster import restore
from hsm_pool.partition.core.cluster.disk_recovery import finish_restore
from hsm_pool.partition.core.model import (
    PAYMENT,
    POOL,
    RESTORE,
    AccessPolicy,
    BackupSummary,
    Difference,
    ObjectRecord,
    ObjectVersion,
    PaymentRecord,
    PoolRecord,
    PrincipalRecord,
    RoleAssignment,
    RoleDefinitionRecord,
    SealedMaterial,
    StagedRecord,
    VaultRecord,
    name_of,
    principal_name,
    version_name,
)
from hsm_pool.partition.services.admin.backups import Backups
from hsm_pool.partition.services.pipeline.call import ObjectReference
from hsm_pool.partition.store import lmk_record, vault_authority
from hsm_pool.partition.store.chain import Head
from hsm_pool.partition.store.sealing import seal_material
from tests.support.core_commands import oid, payload_for
from tests.support.states import ReplicaState, ignore, publish
from tests.unit.partition.services.admin.partition import CALLER, REQUEST, ActivePartition, call

BACKUP_ID = "1" * 32
LOST_POOL = "5" * 32
VERSION = "7" * 32


class Pool(ActivePartition):
    def __init__(self, settings, domain):
        super().__init__(settings, domain)
        self.backups = Backups(self)
        self.stored = ReplicaState(self.replica)
        self.keys = self.serving().keyring()
        self.built_in = principals.built_in_ids(settings.pool_id)

    def put(self, *records):
        self.stored.apply({name_of(record): record for record in records})

    def with_secret(self, record, secret):
        """Return a version, a vault or the LMKs with this secret."""
        value = SecretBytes(secret)
        match record:
            case ObjectVersion():
                sealed = seal_material(self.keys, record.object_id, record.version_id, record.payload, value)
                return replace(record, sealed_material=sealed)
            case VaultRecord():
                return vault_authority.with_secret(self.keys, record, value)
        return lmk_record.seal(self.keys, value)

    def put_object(self, name, **attributes):
        version = ObjectVersion(oid(name), VERSION, payload_for(name), None, created_ms=1, tags={"a": "b"})
        self.put(ObjectRecord(oid(name), (VERSION,), **attributes), self.with_secret(version, b"1234"))

    def back_up(self):
        """Return the manifest, the parts, and the properties of the audit record."""
        started = self.backups.start(call("StartBackup"), BACKUP_ID)
        parts = [self.backups.read_part(BACKUP_ID, index) for index in reversed(range(started.parts))]
        finish = call("FinishBackup")
        return self.backups.finish(finish, BACKUP_ID).manifest, parts[::-1], properties(finish)

    def stage(self, manifest, parts, *_):
        self.restore_id = self.backups.start_restore(call("StartRestore"), manifest, b"r").record.restore_id
        for index, part in enumerate(parts):
            self.backups.stage(call("StageRestorePart"), self.restore_id, index, part, accept_exceptions=True)

    def commit(self, **options):
        commit = call("CommitRestore")
        self.backups.commit(commit, self.restore_id, **options)
        return properties(commit)


def properties(finished_call):
    return json.loads(finished_call.record.record())["properties"]


def listed(audited):
    return [(entry["kind"], entry["subject"]) for entry in audited["differences"]]


def is_equal(audited):
    return audited["restoredDigest"] == audited["backup"]["contentDigest"]


def fail_to_commit(*_):
    raise StoreUnavailable("no majority")


def assignments(principal, *grants):
    entries = (RoleAssignment(str(uuid.uuid4()), principal, role, scope) for role, scope in grants)
    return PrincipalRecord(principal, tuple(entries))


@pytest.fixture
def new(settings, domain):
    return Pool(settings, domain)


@pytest.fixture
def lost(settings, domain):
    """A pool with a record of every kind that a backup contains."""
    pool = Pool(replace(settings, pool_id=LOST_POOL), domain)
    pool.put_object("signer")
    pool.put_object("kv/secrets/pin", event_sequence=9)
    vault = VaultRecord("kv", 1, policies=(AccessPolicy("app", ("secrets/get",)),), issuers={"ca": "{}"})
    pool.put(
        pool.with_secret(vault, bytes(32)),
        pool.with_secret(None, b"lmks"),
        assignments("app", ("custom", "/")),
        RoleDefinitionRecord("custom", "Custom", "", ("keys/read/action",), ()),
    )
    publish(pool.replica, head=Head(41, bytes(32), b""))
    pool.replica.peers.wait_stable = ignore
    return pool


@pytest.mark.parametrize("is_split", [False, True])
def test_both_records_name_the_backup_and_have_the_same_digest(lost, new, monkeypatch, is_split):
    if is_split:
        monkeypatch.setattr(limits, "KEY_STORED_BYTES_MAX", 1)
        monkeypatch.setattr(contents, "PART_BYTES", 1)
        first = lost.stored.get(version_name(oid("signer"), VERSION))
        second = lost.with_secret(replace(first, version_id="8" * 32), b"5678")
        lost.put(second, ObjectRecord(oid("signer"), (VERSION, second.version_id)))
    *backup, taken = lost.back_up()
    new.stage(*backup)
    restored = new.commit()
    digest = restored["restoredDigest"]
    stated = {"id": BACKUP_ID, "poolId": LOST_POOL, "sequence": 41, "objects": 2, "contentDigest": digest}
    assert taken["backup"] == restored["backup"] == stated
    assert (restored["differences"], restored["differenceCount"]) == ([], 0)
    assert "backup" not in new.commit(), "a retry must not look like a second restore"


def changed_values(value):
    match value:
        case bool():
            yield not value
        case int():
            yield type(value)(value + 1)
        case str():
            yield value + "0"
        case dict():
            yield from ({}, dict.fromkeys(value, "other"), {"other": "".join(value.values())})
        case tuple() if value and type(value) is tuple:
            yield value[1:]


def damaged_forms(pool, record):
    """Yield None for a record's loss, and the record with each attribute and its secret changed in turn."""
    yield None
    if isinstance(record, ObjectVersion | VaultRecord | PaymentRecord):
        yield pool.with_secret(record, b"1235")
    if isinstance(record, ObjectVersion):
        yield replace(record, sealed_material=SealedMaterial(1, bytes(12), bytes(64)))
    # A restore resets the event number. A vault's secret is bound to its name and creation time.
    skipped = {"event_sequence", *(("name", "created_ms") if isinstance(record, VaultRecord) else ())}
    for name in (field.name for field in fields(record) if field.name not in skipped):
        yield from (replace(record, **{name: value}) for value in changed_values(getattr(record, name)))


def test_the_digest_differs_if_any_stored_record_is_dropped_altered_or_added(lost, new):
    new.stage(*lost.back_up())
    intact = new.stored.current
    damages = [
        {name_of(staged): form and StagedRecord(form)}
        for staged in restore.all_staged(intact)
        for form in damaged_forms(new, staged.record)
    ]
    intruder = StagedRecord(assignments("intruder", ("custom", "/")))
    assert len(damages) > 50
    for damage in (*damages, {name_of(intruder): intruder}):
        publish(new.replica, state=intact.apply(damage))
        new.backups = Backups(new)
        assert not is_equal(new.commit(accept_mismatch=True)), damage


@pytest.mark.parametrize("faulty_step", ["serialize_part", "parse_part"])
def test_a_restore_that_has_lost_a_record_on_its_way_replaces_nothing(lost, new, monkeypatch, faulty_step):
    serialize, parse = contents.serialize_part, contents.parse_part
    faults = {
        "serialize_part": lambda keys, part, *rest: serialize(keys, part[1:], *rest),
        "parse_part": lambda keys, plaintext: parse(keys, plaintext)[1:],
    }
    monkeypatch.setattr(contents, faulty_step, faults[faulty_step])
    new.stage(*lost.back_up())
    with pytest.raises(BackupRefused) as rejected:
        new.commit()
    assert rejected.value.metadata["cause"] == BackupRefused.CONTENT_MISMATCH
    assert new.stored.get(RESTORE).is_fully_staged


def test_two_backups_of_the_same_content_have_unrelated_digests(lost):
    """Anyone who can take backups and guess a secret must not be able to confirm the guess."""
    first = lost.back_up()[-1]["backup"]
    lost.backups = Backups(lost)
    second = lost.back_up()[-1]["backup"]
    assert first.pop("contentDigest") != second.pop("contentDigest")
    assert first == second


def test_the_digest_of_a_released_backup_stays_the_same(lost):
    """A later release must compute what this one did, or it rejects every stored backup."""
    lost.put(PrincipalRecord("app", (RoleAssignment("n", "app", "custom", "/"),)))
    lost.stored.apply({principal_name(CALLER): None})
    records = [record for entry in contents.of_pool(lost.stored.current) for record in entry.records]
    random.Random(1).shuffle(records)
    digest = content_digest.compute(SecretBytes(bytes(32)), lost.keys, records)
    assert digest.hex() == "6d2f8ec18c12d4f89b6186889543d12ab65bffd30b9a1b15e31437327fe1ab8e"


def grants(state):
    """Return every role assignment and access policy as (principal, role, scope), in sorted order."""
    found = []
    for record in state.access_records():
        if isinstance(record, PrincipalRecord):
            found += [(one.principal_id, one.role_definition_id, one.scope) for one in record.assignments]
        if isinstance(record, VaultRecord):
            found += [(one.principal_id, "", f"/vaults/{record.name}") for one in record.policies]
    return sorted(found)


def roles(state):
    return {one for one in state.access_records() if isinstance(one, RoleDefinitionRecord)}


@pytest.mark.parametrize("seed", range(25))
def test_the_differences_explain_all_access_after_a_restore(lost, new, seed):
    generator = random.Random(seed)
    candidates = [*lost.built_in, *new.built_in, "app"]

    def some(items):
        return generator.sample(items, generator.randrange(len(items) + 1))

    for pool in (lost, new):
        choices = [(role, scope) for role in "ab" for scope in ("/", "/keys")]
        pool.put(*(RoleDefinitionRecord(role, generator.choice("xy"), "", (), ()) for role in some("ab")))
        pool.put(*(assignments(principal, *some(choices)) for principal in some(candidates)))
        own = pool.stored.get(principal_name(CALLER))
        pool.put(replace(own, assignments=own.assignments + assignments(CALLER, *some(choices)).assignments))
        policies = tuple(AccessPolicy(principal, ("keys/get",)) for principal in some(candidates * 2))
        pool.put(VaultRecord("policies", 1, policies=policies))
    new.stage(*lost.back_up())
    audited = new.commit()
    assert is_equal(audited)
    result = finish_restore(new.stored.current)
    expected, kept_roles = grants(lost.stored), set()
    for entry in audited["differences"]:
        if entry["kind"] == Kind.KEPT_ROLE:
            kept_roles.add(entry["subject"])
            continue
        grant = (entry.get("roleDefinitionId", ""), entry["scope"])
        expected.append((entry["subject"], *grant))
        if entry["kind"] != Kind.KEPT_ASSIGNMENT:
            expected.remove((entry["formerSubject"], *grant))
    assert grants(result) == sorted(expected)
    assert {role.role_definition_id for role in roles(result) - roles(lost.stored)} == kept_roles


def test_settings_lmks_and_unreadable_versions_are_listed(lost, new):
    lost.stored.apply(
        {PAYMENT: None, POOL: PoolRecord(purge_protection=True), version_name(oid("signer"), VERSION): None}
    )
    new.put(new.with_secret(None, b"own"))
    new.stage(*lost.back_up())
    audited = new.commit()
    assert is_equal(audited)
    assert listed(audited) == [
        (Kind.WEAKER_SETTING, "purge_protection"),
        (Kind.KEPT_LMKS, "payment"),
        (Kind.UNREADABLE_VERSION, f"signer/{VERSION}"),
    ]


def test_a_restore_that_release_2_0_has_staged_claims_no_comparison(lost, new):
    new.stage(*lost.back_up())
    new.put(replace(new.stored.get(RESTORE), content_digest=b"", exceptions=None))
    audited = new.commit()
    assert "contentDigest" not in audited["backup"]
    assert listed(audited) == [(Kind.UNKNOWN_SETTINGS, "settings")]


def test_the_restore_of_one_key_names_the_backup(lost, new):
    lost.put_object("signer", deleted_time_ms=1)
    manifest, (part,), taken = lost.back_up()
    for kind in (Kind.UNDELETED_KEY, Kind.KEPT_KEY):
        request, key = call("RestoreKeyFromPart"), ObjectReference(oid("signer"))
        new.backups.restore_key(request, manifest, 0, part, key, REQUEST, accept_existing=True)
        audited = properties(request)
        assert (audited["backup"], listed(audited)) == (taken["backup"], [(kind, "signer")])
        assert "restoredDigest" not in audited


def test_a_retry_of_the_commit_does_not_compute_the_digest_again(lost, new, monkeypatch):
    """Otherwise a backup whose digest takes longer than a client's attempt could never be restored."""
    new.stage(*lost.back_up())
    with monkeypatch.context() as patch:
        patch.setattr(new.served, "submit", fail_to_commit)
        with pytest.raises(StoreUnavailable):
            new.commit()
    monkeypatch.delattr(content_digest, "compute")
    assert is_equal(new.commit())


def test_a_backup_finishes_although_the_pool_cannot_commit(lost, monkeypatch):
    monkeypatch.setattr(lost.served, "submit", fail_to_commit)
    assert lost.back_up()[-1]["backup"]["id"] == BACKUP_ID


def test_many_differences_fit_into_a_record_and_hide_no_kind():
    longest = "\U0001f511" * limits.PRINCIPAL_ID_LENGTH_MAX
    many = [Difference(Kind.RENAMED_POLICY, longest, scope="/" * limits.RESOURCE_SCOPE_BYTES_MAX)] * 500
    last = Difference(Kind.UNREADABLE_VERSION, "signer/1")
    account = accounts.build(BackupSummary(BACKUP_ID, LOST_POOL, 1, 1, bytes(32)), bytes(32), [*many, last])
    assert (account.difference_count, account.differences[-1]) == (501, last)
    record = call("CommitRestore").record
    record.details = accounts.restore_properties(account)
    assert len(record.record(1, 1)) < limits.AUDIT_LINE_BYTES_MAX - 2_000
