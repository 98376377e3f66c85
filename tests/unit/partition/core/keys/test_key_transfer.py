"""G2, G3, G8: key transfer blobs (BYOK): format, unwrapping, authorization and exchange key rules."""

from __future__ import annotations

import os
from typing import Any

import pytest
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import padding, rsa
from hypothesis import given
from hypothesis import strategies as st

from hsm_pool import errors
from hsm_pool.common.keys import algorithms
from hsm_pool.common.secret import SecretBytes
from hsm_pool.partition.core.access.roles import object_scope
from hsm_pool.partition.core.keys import key_transfer
from hsm_pool.partition.core.model import Curve, KeyOperation, KeyType
from hsm_pool.partition.crypto import key_transport
from hsm_pool.partition.crypto.key_generation import import_pkcs8
from hsm_pool.partition.services.keys.key_creation import Form, imported_material
from tests.support.core_commands import create, oid, run, update_command
from tests.support.released_keys import newest, policy
from tests.support.served import Served, call_of
from tests.support.states import MutableState
from tests.support.transfer_blobs import VERSION, blob, ciphertext

EXCHANGE = rsa.generate_private_key(65_537, 2048)


def test_a_blob_names_its_key_exchange_key() -> None:
    for name in (
        f"keys/kek/versions/{VERSION}",
        f"https://pool.managedhsm.azure.net/keys/kek/{VERSION}",
        f"https://127.0.0.1:1234/keys/kek/{VERSION}",
        f"https://127.0.0.1:1234/keys/kek/{VERSION.upper()}",
    ):
        parsed = key_transfer.parse(blob(name))
        assert parsed == key_transfer.KeyTransferBlob("kek", VERSION, b"c" * 280)
    assert key_transfer.parse(blob(schema_version="1.0", generator=None)).key_id == "kek"


HEADER = {"kid": f"keys/kek/versions/{VERSION}", "alg": "dir", "enc": "CKM_RSA_AES_KEY_WRAP"}


@pytest.mark.parametrize(
    "document",
    [
        b"",
        b"\xff",
        b"[]",
        b"{}",
        b"[" * 10_000,
        blob(schema_version=None),
        blob(schema_version="2.0"),
        blob(schema_version=1.0),
        blob(header=None),
        blob(header=[]),
        *(blob(header={**HEADER, name: value}) for name in HEADER for value in ("", None, [], "other")),
        blob("keys/kek"),
        blob("kek"),
        blob(f"http://pool/keys/kek/{VERSION}"),
        blob(f"https://pool/keys/kek/{VERSION}\n"),
        blob(f"https://pool/x/keys/kek/{VERSION}"),
        blob(ciphertext=None),
        blob(ciphertext=""),
        blob(ciphertext="AA=AA"),
        blob(ciphertext="A /A"),
        blob(ciphertext="AAAAA"),
        blob(ciphertext=["AAAA"]),
    ],
)
def test_malformed_blob_is_rejected(document: bytes) -> None:
    """G8: the error is always typed."""
    with pytest.raises(errors.InvalidField):
        key_transfer.parse(document)


@given(document=st.binary(max_size=300))
def test_arbitrary_bytes_are_rejected(document: bytes) -> None:
    with pytest.raises(errors.InvalidField):
        key_transfer.parse(document)


@pytest.mark.parametrize("one_time_bytes", [16, 24, 32])
@pytest.mark.parametrize("size", [16, 32, 138, 2375])
def test_the_exchange_key_opens_what_a_tool_wrapped(one_time_bytes: int, size: int) -> None:
    secret = os.urandom(size)
    wrapped = ciphertext(EXCHANGE.public_key(), secret, one_time_bytes=one_time_bytes)
    assert key_transport.unwrap(EXCHANGE, wrapped).reveal() == secret


def test_every_unwrap_failure_gets_the_same_error() -> None:
    """G8: one error whatever the cause."""
    good, secret = ciphertext(EXCHANGE.public_key(), b"s" * 32), b"s" * 32
    other = rsa.generate_private_key(65_537, 2048).public_key()
    for malformed in (b"", good[:200], good[:256], good[:-1]):
        with pytest.raises(errors.DecryptionFailed, match=r"must be 272 to \d+ bytes and a multiple of 8"):
            key_transport.unwrap(EXCHANGE, malformed)
    for bad in (
        good[:-8],
        bytes([good[0] ^ 1]) + good[1:],
        good[:-1] + bytes([good[-1] ^ 1]),
        ciphertext(other, secret),
        ciphertext(EXCHANGE.public_key(), secret, hashes.SHA256),
        EXCHANGE.public_key().encrypt(
            b"k" * 15,
            padding.OAEP(padding.MGF1(hashes.SHA1()), hashes.SHA1(), None),  # noqa: S303
        )
        + good[256:],
    ):
        with pytest.raises(errors.DecryptionFailed) as refused:
            key_transport.unwrap(EXCHANGE, bad)
        assert refused.value.message == errors.DecryptionFailed().message


RSA: dict[str, Any] = {"key_type": KeyType.RSA, "curve": Curve.NONE, "size_bits": 2048}


def test_exchange_key_never_allows_other_operations() -> None:
    """G3: an exchange key that could be changed to decrypt, or be released, would expose every blob."""
    importing = (KeyOperation.IMPORT,)
    algorithms.check_key_operations(KeyType.RSA, 2048, importing)
    assert KeyOperation.IMPORT not in algorithms.default_key_operations(KeyType.RSA, 2048)
    for key_type, operations in (
        (KeyType.RSA, (KeyOperation.DECRYPT, KeyOperation.IMPORT)),
        *((key_type, importing) for key_type in (KeyType.EC, KeyType.OCT, KeyType.AKP)),
    ):
        with pytest.raises(errors.InvalidField):
            algorithms.check_key_operations(key_type, 256, operations)
    state = MutableState()
    run(state, create("a", 1, **RSA, key_operations=importing))
    run(state, create("b", 1, **RSA, key_operations=(KeyOperation.DECRYPT,)))
    for key_id, operations in (("a", (KeyOperation.DECRYPT,)), ("b", importing)):
        with pytest.raises(errors.InvalidField):
            run(state, update_command(2, oid(key_id), key_operations=operations))
    run(state, update_command(3, oid("a"), key_operations=importing, tags={"kept": "yes"}))
    assert newest(state).key.key_operations == importing
    with pytest.raises(errors.InvalidField):
        run(
            state,
            create("c", 1, **RSA, key_operations=importing, exportable=True, release_policy=policy()),
        )


# -- authorization and concurrent changes ---------------------------------------------------

WHO, SECRET = "client/somebody", b"s" * 32


class Exchange:
    """A served pool with a key exchange key, and a blob for it."""

    def __init__(self) -> None:
        self.served = Served()
        pkcs8 = EXCHANGE.private_bytes(
            serialization.Encoding.DER, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
        )
        imported = import_pkcs8(SecretBytes(pkcs8))
        version = self.served.store_key("kek", imported, (KeyOperation.IMPORT,))
        sent = blob(f"keys/kek/versions/{version.version_id}", ciphertext(EXCHANGE.public_key(), SECRET))
        self.sent = sent

    def imported(self) -> bytes:
        """Return the key material that importing the blob yields."""
        call = call_of(WHO, "/mhsm.keys.v1.KeyService/ImportKey")
        form = Form.KEY_TRANSFER_BLOB
        return imported_material(self.served.serving, call, form, self.sent).material.reveal()


def test_the_right_to_import_is_needed_at_the_exchange_key_too() -> None:
    """G3: otherwise anyone with an import permission could import another user's key under their own name."""
    exchange = Exchange()
    for scope in ("", object_scope(oid("own"))):
        if scope:
            exchange.served.assign_role(WHO, "Crypto User", scope)
        with pytest.raises(errors.PermissionDenied):
            exchange.imported()
    exchange.served.assign_role(WHO, "Crypto Auditor", object_scope(oid("kek")))
    with pytest.raises(errors.PermissionDenied):
        exchange.imported()
    exchange.served.assign_role(WHO, "Crypto User", object_scope(oid("kek")))
    assert exchange.imported() == SECRET


@pytest.mark.exhaustive
@pytest.mark.parametrize("change", ["disabled", "role given", "lease lost", "another key"])
def test_import_fails_if_its_preconditions_change_during_the_unwrap(
    monkeypatch: pytest.MonkeyPatch, change: str
) -> None:
    """G2: the key is disabled, or the caller's roles change, while the blob is opened."""
    exchange = Exchange()
    served, opened = exchange.served, key_transport.unwrap
    served.assign_role(WHO, "Crypto User", "/")

    def interleave(*arguments: Any) -> SecretBytes:
        match change:
            case "disabled":
                served.do(update_command(2, oid("kek"), enabled=False))
            case "role given":
                served.assign_role(WHO, "Crypto Auditor", "/")
            case "lease lost":
                served.replica.lease._fresh_until = 0.0
            case _:
                served.do(create("another", 1))
        return opened(*arguments)

    monkeypatch.setattr(key_transport, "unwrap", interleave)
    if change == "another key":
        assert exchange.imported() == SECRET
    else:
        with pytest.raises(errors.NotFresh):
            exchange.imported()
