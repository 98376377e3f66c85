"""G1: certificate renewals in the pure core; each is checked again when it is committed."""

from __future__ import annotations

import json
import os
from collections.abc import Iterator
from dataclasses import replace

import pytest
from cryptography.hazmat.primitives.asymmetric.ec import EllipticCurvePublicKey
from cryptography.x509 import load_der_x509_certificate

from hsm_pool.common.secret import SecretBytes
from hsm_pool.errors import InvalidField, KeyChanged, KeyExists, ManagedByCertificate
from hsm_pool.partition.core import dispatch
from hsm_pool.partition.core.certificates import certificate_policy, certificates
from hsm_pool.partition.core.certificates.certificate_policy import Issuer, KeyProperties
from hsm_pool.partition.core.commands import (
    ChangeCertificate,
    Command,
    CreateVault,
    DeleteObject,
    PurgeDeletedObject,
    PurgeDueObject,
    RecoverDeletedObject,
    RestoreObject,
    StoreCertificate,
    UpdateRotationPolicy,
)
from hsm_pool.partition.core.model import (
    Curve,
    ObjectRecord,
    ObjectVersion,
    RotationPolicy,
    VaultRecord,
    object_name,
    vault_name,
    version_name,
)
from hsm_pool.partition.core.objects import rotation
from hsm_pool.partition.core.objects.ids import ObjectId, ObjectKind
from hsm_pool.partition.crypto.key_generation import KeyGenerator
from hsm_pool.partition.deadline import Deadline
from hsm_pool.partition.pki import certificate_creation as making
from hsm_pool.partition.pki.certificate_creation import NewCertificate
from hsm_pool.partition.store.sealing import PoolKeys
from tests.support.core_commands import begin_due
from tests.support.states import MutableState
from tests.unit.partition.pki.sample_keys import NOW_MS, YEAR_MS

KEY_ID = ObjectId("kv1", ObjectKind.CERTIFICATE, "web")
POLICY = certificate_policy.parse_document(
    {"key_props": {"kty": "EC"}, "x509_props": {"subject": "CN=web"}, "issuer": {"name": "Self"}}
)


@pytest.fixture
def generator() -> Iterator[KeyGenerator]:
    generator = KeyGenerator()
    yield generator
    generator.close()


@pytest.fixture
def keys() -> PoolKeys:
    return PoolKeys.generate("pool", 1, SecretBytes(os.urandom(32)))


def done(state: MutableState, command: Command) -> None:
    state.apply(dispatch.apply(command, state).changes)


@pytest.fixture
def state(keys: PoolKeys, generator: KeyGenerator) -> MutableState:
    """A vault with one certificate that is valid for a year."""
    state = MutableState()
    done(state, CreateVault(VaultRecord("kv1", 1, 90), ()))
    vault = state.get(vault_name("kv1"))
    assert isinstance(vault, VaultRecord)
    material = making.new_material(generator, POLICY, Deadline.after(5))
    new = NewCertificate(KEY_ID, POLICY, material, making.issued(keys, vault, POLICY, material, NOW_MS))
    shared = certificates.shared(None, json.dumps(certificate_policy.as_document(POLICY)), NOW_MS)
    done(state, StoreCertificate(NOW_MS, making.versions(keys, new, NOW_MS), shared))
    return state


def renewal(state: MutableState, keys: PoolKeys, generator: KeyGenerator, now_ms: int) -> StoreCertificate:
    vault, key = state.get(vault_name("kv1")), state.get(object_name(KEY_ID))
    assert isinstance(vault, VaultRecord)
    assert isinstance(key, ObjectRecord)
    newest = state.get(version_name(KEY_ID, key.version_ids[-1]))
    assert isinstance(newest, ObjectVersion)
    before = certificates.linked_versions(state, newest)
    return making.renewal(keys, generator, vault, key, newest, before, now_ms, Deadline.after(60))


def test_a_renewal_that_two_partitions_found_due_happens_once(
    state: MutableState, keys: PoolKeys, generator: KeyGenerator
) -> None:
    """G1: a second or premature renewal is rejected."""
    late = NOW_MS + YEAR_MS * 9 // 10
    assert [action.object_id for action in rotation.due_work(state, late)[0]] == [KEY_ID]
    assert rotation.due_work(state, NOW_MS + YEAR_MS * 7 // 10)[0] == []
    with pytest.raises(KeyChanged):
        rotation.still_due(state, KEY_ID, NOW_MS + YEAR_MS * 7 // 10)
    first, second = (renewal(state, keys, generator, late) for _ in range(2))
    commit = begin_due(state, KEY_ID, late)
    commit(first)
    with pytest.raises(KeyChanged):
        commit(second)
    for kind in ObjectKind:
        key = state.get(object_name(KEY_ID.with_kind(kind)))
        assert isinstance(key, ObjectRecord)
        assert len(key.version_ids) == 2
    assert rotation.due_work(state, late)[0] == []


def test_no_key_is_generated_for_a_missing_issuer(state: MutableState, keys: PoolKeys) -> None:
    """Renewals are retried every second, so a failing one must be cheap."""
    policy = replace(POLICY, key_props=KeyProperties(), issuer=Issuer("gone"))
    done(state, ChangeCertificate(NOW_MS, KEY_ID, json.dumps(certificate_policy.as_document(policy))))
    closed = KeyGenerator()
    closed.close()
    with pytest.raises(InvalidField, match="there is no issuer gone"):
        renewal(state, keys, closed, NOW_MS + YEAR_MS)


@pytest.mark.parametrize("fields", [{"ekus": ("1.50.1",)}, {"subject": "CN=web, SERIALNUMBER=12_34"}])
def test_unencodable_policy_does_not_crash_the_partition(
    state: MutableState, keys: PoolKeys, fields: dict[str, object]
) -> None:
    """G8 regression: such a policy crashed one partition after another as soon as its renewal was due."""
    policy = replace(POLICY, x509_props=replace(POLICY.x509_props, **fields))  # type: ignore[arg-type]
    done(state, ChangeCertificate(NOW_MS, KEY_ID, json.dumps(certificate_policy.as_document(policy))))
    closed = KeyGenerator()
    closed.close()
    with pytest.raises(InvalidField, match="the policy cannot be encoded in a certificate"):
        renewal(state, keys, closed, NOW_MS + YEAR_MS)


def test_certificate_key_cannot_have_its_own_rotation_policy(state: MutableState) -> None:
    command = UpdateRotationPolicy(
        NOW_MS, KEY_ID.with_kind(ObjectKind.KEY), RotationPolicy(time_after_create="P28D")
    )
    with pytest.raises(ManagedByCertificate):
        done(state, command)


def test_ca_key_is_unique_to_its_vault(keys: PoolKeys, generator: KeyGenerator) -> None:
    """G3: trusting a vault's CA does not extend to other vaults, or to a later vault of the same name."""
    policy = replace(POLICY, issuer=Issuer("ours"))
    material = making.new_material(generator, policy, Deadline.after(5))
    first = VaultRecord("kv1", NOW_MS)
    vaults = (first, replace(first, created_ms=NOW_MS + 1), replace(first, name="kv2"), first)
    authorities = [
        load_der_x509_certificate(making.issued(keys, vault, policy, material, NOW_MS)[1]) for vault in vaults
    ]
    found = [authority.public_key() for authority in authorities]
    assert found[0] == found[3]
    assert len({key.public_numbers() for key in found if isinstance(key, EllipticCurvePublicKey)}) == 3


def backup(state: MutableState, key_id: ObjectId = KEY_ID) -> RestoreObject:
    """Return the command that restores a backup of the certificate."""
    found = []
    for kind in (ObjectKind.CERTIFICATE, ObjectKind.KEY, ObjectKind.SECRET):
        key = state.get(object_name(key_id.with_kind(kind)))
        if not isinstance(key, ObjectRecord):
            continue
        versions = [state.get(version_name(key.object_id, one)) for one in key.version_ids]
        found.append((key, tuple(one for one in versions if isinstance(one, ObjectVersion))))
    return RestoreObject(*found[0], linked=tuple(found[1:]))


def test_secret_cannot_share_the_name_of_a_pending_certificate(state: MutableState) -> None:
    """G1: the secret would get its versions and be deleted with it. Whichever is restored second fails."""
    saved = backup(state)
    done(state, DeleteObject(1, KEY_ID))
    done(state, PurgeDeletedObject(0, KEY_ID))
    waited_for = replace(
        saved.versions[0],
        object_id=ObjectId("kv1", ObjectKind.CERTIFICATE, "Web"),
        payload=replace(saved.versions[0].certificate, issued=False),
        expires_ms=0,
    )
    done(state, StoreCertificate(NOW_MS, (waited_for,), certificates.shared(None, "{}", NOW_MS)))
    for key, versions in saved.linked:
        with pytest.raises(KeyExists, match="already used by certificate Web"):
            done(state, RestoreObject(key, versions))
    saved_later = backup(state, waited_for.object_id)
    done(state, DeleteObject(1, KEY_ID))
    done(state, PurgeDeletedObject(0, KEY_ID))
    done(state, RestoreObject(*saved.linked[1]))
    with pytest.raises(KeyExists, match="already used by secret web"):
        done(state, saved_later)


def test_policy_set_during_a_renewal_is_kept(
    state: MutableState, keys: PoolKeys, generator: KeyGenerator
) -> None:
    """G1 regression: RSA key generation takes seconds, and the renewal then restored the old policy."""
    command = renewal(state, keys, generator, NOW_MS + YEAR_MS)
    commit = begin_due(state, KEY_ID, NOW_MS + YEAR_MS)
    changed = replace(POLICY, x509_props=replace(POLICY.x509_props, subject="CN=new"))
    text = json.dumps(certificate_policy.as_document(changed))
    done(state, ChangeCertificate(NOW_MS + 1, KEY_ID, text))
    with pytest.raises(KeyChanged):
        commit(command)
    command = renewal(state, keys, generator, NOW_MS + YEAR_MS)
    done(state, command)
    key = state.get(object_name(KEY_ID))
    assert isinstance(key, ObjectRecord)
    assert key.certificate
    assert (key.certificate.policy, key.certificate.policy_updated_ms) == (text, NOW_MS + 1)
    assert key.certificate.pending == command.certificate.pending


def test_certificate_key_is_purged_only_with_its_certificate(state: MutableState) -> None:
    """G1: scheduled work may reach the key first, but recovering the certificate must recover all of it."""
    saved = backup(state)
    done(state, DeleteObject(NOW_MS, KEY_ID))
    late = NOW_MS + 90 * rotation.DAY_MS
    found = rotation.due_work(state, late, after=KEY_ID)[0]
    for action in found:
        with pytest.raises(ManagedByCertificate):
            done(state, PurgeDueObject(late, action.object_id))
    done(state, RecoverDeletedObject(late, KEY_ID))
    assert backup(state) == saved
    done(state, DeleteObject(NOW_MS, KEY_ID))
    done(state, PurgeDueObject(late, KEY_ID))
    assert state.object_count("kv1") == 0


@pytest.mark.parametrize("content_type", [certificate_policy.PKCS12, certificate_policy.PEM])
def test_reused_key_must_match_the_policy_and_never_becomes_exportable(
    state: MutableState, keys: PoolKeys, generator: KeyGenerator, content_type: str
) -> None:
    """G3 regression: a policy change could expose a non-exportable key through the next version."""

    def renewed(year: int, **changes: object) -> bytes:
        """Renew the certificate under a policy that reuses the key, and return the public key."""
        props = replace(POLICY.key_props, reuse_key=True, **changes)  # type: ignore[arg-type]
        policy = replace(POLICY, key_props=props, content_type=content_type)
        done(state, ChangeCertificate(NOW_MS, KEY_ID, json.dumps(certificate_policy.as_document(policy))))
        command = renewal(state, keys, generator, NOW_MS + year * YEAR_MS)
        done(state, command)
        return command.versions[1].key.public_key_der

    first = renewed(1, exportable=True)
    inside = renewed(2, exportable=False)
    assert first == inside == renewed(3, exportable=False)
    exported = renewed(4, exportable=True)
    assert exported != inside
    assert exported == renewed(5, exportable=True)
    assert exported != renewed(6, curve=Curve.P384, size_bits=384)
