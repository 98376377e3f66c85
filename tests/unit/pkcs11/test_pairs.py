"""Applications write and destroy the halves of a key pair separately, in either order."""

from __future__ import annotations

import json
import secrets
from pathlib import Path
from typing import Any

import pytest
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from hsm_pool.pkcs11.constants import Attribute, KeyType, Mechanism, ObjectClass, ReturnValue
from hsm_pool.pkcs11.kept_objects import StoredObjects
from hsm_pool.pkcs11.objects import encode_integer
from tests.support.pkcs11_caller import (
    P256,
    USER,
    WRITES,
    Caller,
    attribute,
    found,
    generate_key_pair,
    returned,
    sign,
    verify,
)
from tests.unit.pkcs11.partition_token import PIN, PartitionTokens, program

PUBLIC, PRIVATE = ObjectClass.PUBLIC_KEY, ObjectClass.PRIVATE_KEY
ORDERS = [(PUBLIC, PRIVATE), (PRIVATE, PUBLIC)]


@pytest.fixture
def label() -> bytes:
    return f"pair-{secrets.token_hex(4)}".encode()


def halves(label: bytes) -> dict[int, dict[int, Any]]:
    """Return the templates of a new pair, by class."""
    key = ec.generate_private_key(ec.SECP256R1())
    shared = {
        Attribute.TOKEN: True,
        Attribute.LABEL: label,
        Attribute.ID: label,
        Attribute.KEY_TYPE: KeyType.EC,
        Attribute.EC_PARAMS: P256,
    }
    point = key.public_key().public_bytes(Encoding.X962, PublicFormat.UncompressedPoint)
    value = encode_integer(key.private_numbers().private_value)
    return {
        PUBLIC: shared | {Attribute.CLASS: PUBLIC, Attribute.EC_POINT: point},
        PRIVATE: shared | {Attribute.CLASS: PRIVATE, Attribute.VALUE: value},
    }


def by_class(call: Caller, session: int, label: bytes) -> dict[int, int]:
    """Return the handle of each object with a label; no class may occur twice."""
    handles = found(call, session, label=label)
    classes = {attribute(call, session, handle, Attribute.CLASS): handle for handle in handles}
    assert len(classes) == len(handles)
    return classes


@pytest.mark.parametrize("same_process", [True, False])
@pytest.mark.parametrize("destroyed", ORDERS)
@pytest.mark.parametrize("created", [*ORDERS, "generated", "by another API"])
def test_each_half_exists_once_and_is_destroyed_by_itself(
    tokens: PartitionTokens,
    call: Caller,
    session: int,
    label: bytes,
    created: Any,
    destroyed: tuple[int, int],
    same_process: bool,
) -> None:
    if created == "generated":
        generate_key_pair(call, session, label.decode())
    elif created == "by another API":
        tokens.pool.create_key(label.decode(), key_type="EC", curve="P-256")
    else:
        templates = halves(label)
        for kind in created:
            call("CreateObject", session, templates[kind])
    handles = by_class(call, session, label)
    verify(call, session, handles[PUBLIC], sign(call, session, handles[PRIVATE]))
    for kind in (Attribute.DERIVE, Attribute.LOCAL):
        assert attribute(call, session, handles[PUBLIC], kind) is False
    first, second = destroyed
    call("DestroyObject", session, handles[first])
    if not same_process:
        call, _ = program(tokens)
        session = call("OpenSession", 0, WRITES)
        call("Login", session, USER, PIN)
        handles = by_class(call, session, label)
    assert by_class(call, session, label) == {second: handles[second]}
    call("DestroyObject", session, handles[second])
    assert found(call, session, label=label) == []


@pytest.mark.parametrize("imported", [True, False])
def test_a_public_half_that_nobody_stored_goes_with_the_private_one(
    call: Caller, session: int, label: bytes, imported: bool
) -> None:
    if imported:
        call("CreateObject", session, halves(label)[PRIVATE])
    else:
        private = {Attribute.TOKEN: True, Attribute.LABEL: label}
        call("GenerateKeyPair", session, Mechanism.EC_KEY_PAIR_GEN, {Attribute.EC_PARAMS: P256}, private)
    handles = by_class(call, session, label)
    call("DestroyObject", session, handles[PRIVATE])
    assert found(call, session, label=label) == []
    assert returned(call, "DestroyObject", session, handles[PUBLIC]) is ReturnValue.OK


def test_only_the_same_key_with_the_same_label_or_id_replaces_a_half(
    call: Caller, session: int, label: bytes
) -> None:
    templates = halves(label)
    call("CreateObject", session, templates[PRIVATE])
    derived = by_class(call, session, label)[PUBLIC]
    other_key = call("CreateObject", session, halves(label)[PUBLIC])
    call("CreateObject", session, templates[PUBLIC] | {Attribute.LABEL: b"other", Attribute.ID: b"other"})
    wanted = {"id": label, "class": PUBLIC}
    assert set(found(call, session, **wanted)) == {derived, other_key}
    same_id = call("CreateObject", session, templates[PUBLIC] | {Attribute.LABEL: b"other"})
    assert set(found(call, session, **wanted)) == {same_id, other_key}


def test_files_of_earlier_releases_get_the_new_attributes(tmp_path: Path) -> None:
    """They lack the defaults, and store CKA_DESTROYABLE as bytes."""
    attributes = {"0": int(PUBLIC), "1": True, "370": "00"}
    (tmp_path / f"{'0' * 32}.json").write_text(json.dumps({"format": 1, "attributes": attributes}))
    (stored,) = StoredObjects(tmp_path)
    assert stored.attributes[Attribute.DESTROYABLE] is False
    assert stored.attributes[Attribute.DERIVE] is False
