"""Concurrent changes to a certificate are not lost and do not interfere with each other."""

from __future__ import annotations

import json
from types import SimpleNamespace
from typing import Any

import pytest

from hsm_pool.partition.core import dispatch
from hsm_pool.partition.core.access.vault_access import VAULT_ADMINISTRATOR
from hsm_pool.partition.core.certificates import certificate_policy, certificates
from hsm_pool.partition.core.commands import (
    CreateRoleAssignment,
    CreateVault,
    StoreCertificate,
)
from hsm_pool.partition.core.model import ObjectRecord, RoleAssignment, VaultRecord, object_name
from hsm_pool.partition.core.objects.ids import ObjectId, ObjectKind
from hsm_pool.partition.core.state import Overlay, State
from hsm_pool.partition.crypto.key_generation import KeyGenerator
from hsm_pool.partition.deadline import Deadline
from hsm_pool.partition.pki import certificate_creation as making
from hsm_pool.partition.services.pipeline.call import ObjectReference
from hsm_pool.partition.services.pipeline.mutations import Request
from hsm_pool.partition.services.vaults.certificates import Certificates
from tests.support.core_commands import update_command
from tests.support.served import Served, call_of
from tests.support.states import publish
from tests.unit.partition.pki.sample_keys import NOW_MS

WHO = "client/tenant"
KEY_ID = ObjectId("kv1", ObjectKind.CERTIFICATE, "web")
POLICY = certificate_policy.parse_document({"key_props": {"kty": "EC"}, "x509_props": {"subject": "CN=web"}})
EMPTY_REQUEST: Any = Request(lambda: None, b"", lambda _: None, lambda _: b"", lambda _: None)


@pytest.fixture
def served() -> Served:
    """A vault with one certificate."""
    served, generator = Served(), KeyGenerator()
    role = VAULT_ADMINISTRATOR.role_definition_id
    served.do(CreateVault(VaultRecord("kv1", 1)))
    served.do(CreateRoleAssignment(RoleAssignment("a", WHO, role, "/vaults/kv1")))
    new = making.NewCertificate(KEY_ID, POLICY, making.new_material(generator, POLICY, Deadline.after(60)))
    generator.close()
    shared = certificates.shared(None, json.dumps(certificate_policy.as_document(POLICY)), NOW_MS)
    served.do(StoreCertificate(NOW_MS, making.versions(served.serving.keyring(), new, NOW_MS), shared))
    return served


def test_certificate_can_be_updated_before_its_creation_is_applied(served: Served) -> None:
    """Regression: with both in one batch, the partition looked for the unapplied certificate and crashed."""
    decided_before = Overlay(served.replica.snapshot.state)
    publish(served.replica, state=State())
    reply = dispatch.apply(update_command(NOW_MS, KEY_ID, tags={"a": "b"}), decided_before).reply
    partition: Any = SimpleNamespace(serving=lambda: served.serving)
    found = Certificates(partition).open_reply(reply)
    assert (found.version.tags, bool(found.shared.policy)) == ({"a": "b"}, True)


def test_concurrent_policy_updates_are_all_kept(served: Served, monkeypatch: pytest.MonkeyPatch) -> None:
    """G1."""
    partition: Any = SimpleNamespace(serving=lambda: served.serving)

    def change(**x509_props: Any) -> None:
        call = call_of(WHO, "/mhsm.certificates.v1.CertificateService/UpdateCertificatePolicy")
        call.vault = "kv1"
        given = {"x509_props": x509_props}
        Certificates(partition).update_policy(call, ObjectReference(KEY_ID), given, EMPTY_REQUEST)

    commit = served.submit

    def later(mutation: Any, until: Any) -> bytes:
        monkeypatch.setattr(served, "submit", commit)
        change(subject="CN=new")
        return commit(mutation, until)

    monkeypatch.setattr(served, "submit", later)
    change(validity_months=3)
    key = served.replica.snapshot.state.get(object_name(KEY_ID))
    assert isinstance(key, ObjectRecord)
    assert key.certificate
    x509 = certificate_policy.parse_document(json.loads(key.certificate.policy)).x509_props
    assert (x509.subject, x509.validity_months) == ("CN=new", 3)
