"""Azure's security-domain document: any quorum opens it, nothing else does (G4)."""

from __future__ import annotations

import contextlib
import itertools
import json
from collections.abc import Callable
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from security_domain.azure import document, items, sharing, tokens
from security_domain.azure.items import Item
from security_domain.encoding import canonical, encode
from security_domain.errors import (
    InvalidFile,
    InvalidOfficers,
    InvalidShare,
    QuorumMissing,
    SecurityDomainError,
)
from security_domain.officers import parse_officer
from security_domain.secret import Secret
from tests.support.running_pool import TestOfficer
from tests.unit.security_domain.azure_documents import CONTENT, content, create_document, plaintexts_of


def share_of(parsed: document.Document, officer: TestOfficer) -> Secret:
    """Open an officer's share."""
    return document.open_share(parsed, officer.key, parse_officer(officer.certificate_der).thumbprint)


def open_as(data: bytes, officers: list[TestOfficer]) -> list[Item]:
    """Open a serialized document, as a quorum does."""
    parsed = document.parse(data)
    return document.open_items(parsed, [share_of(parsed, officer) for officer in officers])


@pytest.mark.exhaustive
@pytest.mark.parametrize(("required", "total"), [(2, 3), (3, 3), (3, 4), (2, 10), (10, 10)])
def test_every_quorum_opens_and_one_fewer_does_not(
    ten_officers: list[TestOfficer], required: int, total: int
) -> None:
    """G4 through the whole file: keys, tokens, shares, items, in their order."""
    parsed = document.parse(create_document(ten_officers[:total], required))
    shares = [share_of(parsed, officer) for officer in ten_officers[:total]]
    for quorum in itertools.combinations(shares, required):
        opened = document.open_items(parsed, quorum)
        assert list(plaintexts_of(opened).items()) == list(CONTENT.items())
        with pytest.raises(QuorumMissing):
            document.open_items(parsed, quorum[1:])


def test_a_document_claiming_a_smaller_quorum_does_not_open(ten_officers: list[TestOfficer]) -> None:
    """G4: the quorum is in the polynomial, not in the field."""
    fields = json.loads(create_document(ten_officers[:4], 3))
    fields["SharedKeys"]["required"] = 2
    for pair in itertools.combinations(ten_officers[:4], 2):
        with pytest.raises(InvalidFile, match=tokens.REFUSED):
            open_as(canonical(fields), list(pair))


def test_forged_foreign_and_repeated_shares_are_refused(ten_officers: list[TestOfficer]) -> None:
    """G4: the error does not reveal what is wrong with a well-formed share."""
    parsed, other = (document.parse(create_document(ten_officers[:3], 2)) for _ in range(2))
    good = share_of(parsed, ten_officers[0])
    forged = [
        sharing.make_share([[256, 256]] * 32, 2),
        share_of(other, ten_officers[1]),
        sharing.split(Secret(bytes(32)), 2, 3)[2],
    ]
    for wrong in forged:
        with pytest.raises(InvalidFile) as caught:
            document.open_items(parsed, [good, wrong])
        assert str(caught.value) == tokens.REFUSED
    for malformed in (good, Secret(good.reveal()[:63]), Secret(b""), Secret(bytes(64))):
        with pytest.raises(InvalidShare):
            document.open_items(parsed, [good, malformed])


def test_every_forgery_of_one_byte_is_the_same_error(ten_officers: list[TestOfficer]) -> None:
    """Including sums that exceed a byte: no error reveals anything about the other officers' shares."""
    parsed = document.parse(create_document(ten_officers[:3], 2))
    good, second = (share_of(parsed, officer) for officer in ten_officers[:2])
    value = sharing.parse_share(second)[1][0]
    for change in range(1, sharing.FIELD):
        word = 2 << 9 | (value + change) % sharing.FIELD
        with pytest.raises(InvalidFile) as caught:
            document.open_items(parsed, [good, Secret(word.to_bytes(2, "little") + second.reveal()[2:])])
        assert str(caught.value) == tokens.REFUSED


def test_a_share_opens_with_its_officers_key_only(ten_officers: list[TestOfficer]) -> None:
    parsed = document.parse(create_document(ten_officers[:3], 2))
    own = parse_officer(ten_officers[0].certificate_der).thumbprint
    with pytest.raises(InvalidFile, match=tokens.REFUSED):
        document.open_share(parsed, ten_officers[1].key, own)
    with pytest.raises(InvalidOfficers):
        share_of(parsed, ten_officers[3])


@pytest.mark.parametrize("plaintext", [b"", bytes(63), bytes(64), bytes(65)], ids=len)
def test_a_decrypted_value_must_be_a_valid_share(ten_officers: list[TestOfficer], plaintext: bytes) -> None:
    fields = json.loads(create_document(ten_officers[:3], 2))
    token = tokens.wrap(ten_officers[0].key.public_key(), Secret(plaintext), "any")
    fields["SharedKeys"]["enc_shares"][0]["enc_key"] = token
    with pytest.raises(InvalidShare):
        share_of(document.parse(canonical(fields)), ten_officers[0])


def test_serialization_matches_azure(ten_officers: list[TestOfficer]) -> None:
    data = create_document(ten_officers[:3], 2)
    fields = json.loads(data)
    assert json.dumps(fields, separators=(",", ":")).encode() == data
    assert list(fields) == ["EncData", "SharedKeys", "version"]
    assert [list(item) for item in fields["EncData"]["data"]] == [["compact_jwe", "tag"]] * 3
    assert list(fields["SharedKeys"]) == ["enc_shares", "key_algorithm", "required"]
    assert fields["version"] == 2
    for spelling in ({"indent": 2}, {}, {"sort_keys": True}):
        other = json.dumps(fields, **spelling).encode()
        assert document.parse(other) == document.parse(data)


def test_no_two_files_are_alike(ten_officers: list[TestOfficer]) -> None:
    one, two = (json.loads(create_document(ten_officers[:3], 2)) for _ in range(2))
    for first, second in zip(one["EncData"]["data"], two["EncData"]["data"], strict=True):
        assert first["compact_jwe"].split(".")[2:] != second["compact_jwe"].split(".")[2:]
    wrapped = [share["enc_key"] for fields in (one, two) for share in fields["SharedKeys"]["enc_shares"]]
    assert len(set(wrapped)) == 6
    masters = set()
    for fields in (one, two):
        parsed = document.parse(canonical(fields))
        masters.add(sharing.combine([share_of(parsed, officer) for officer in ten_officers[:2]], 2).reveal())
    assert len(masters) == 2


@pytest.mark.parametrize(
    "content_of",
    [
        list,
        lambda: [Item("same", Secret(b"")), Item("same", Secret(b""))],
        lambda: [Item(tag, Secret(b"")) for tag in map(str, range(items.ITEMS_MAX + 1))],
        lambda: [Item("", Secret(b""))],
        lambda: [Item("x" * 65, Secret(b""))],
        lambda: [Item("nul\0", Secret(b""))],
        lambda: [Item("line\n", Secret(b""))],
        lambda: [Item("ä", Secret(b""))],
        lambda: [Item("item", Secret(bytes(tokens.ITEM_BYTES_MAX + 1)))],
        lambda: [Item(tag, Secret(bytes(tokens.ITEM_BYTES_MAX))) for tag in "abcdefghijklmnop"],
    ],
)
def test_items_out_of_bounds_are_refused(
    ten_officers: list[TestOfficer], content_of: Callable[[], list[Item]]
) -> None:
    with pytest.raises(InvalidFile):
        document.make(content_of(), [officer.certificate_der for officer in ten_officers[:3]], 2)


@pytest.mark.parametrize(("total", "required"), [(2, 2), (3, 1), (3, 4), (0, 2), (11, 2)])
def test_officers_out_of_bounds_are_refused(
    ten_officers: list[TestOfficer], total: int, required: int
) -> None:
    certificates = [officer.certificate_der for officer in (*ten_officers, ten_officers[0])[:total]]
    with pytest.raises(InvalidOfficers):
        document.make(content(), certificates, required)


def _set(path: str, value: object) -> Callable[[Any], None]:
    *way, last = path.split("/")

    def change(fields: Any) -> None:
        for step in way:
            fields = fields[int(step) if step.isdigit() else step]
        fields[int(last) if last.isdigit() else last] = value

    return change


@pytest.mark.parametrize(
    ("path", "value"),
    [
        ("version", 1),
        ("version", True),
        ("version", "2"),
        ("extra", 1),
        ("EncData", []),
        ("EncData/kdf", "hkdf"),
        ("EncData/data", []),
        ("EncData/data", [{}] * 17),
        ("EncData/data/0/tag", "base_enclave_backup"),
        ("EncData/data/0/tag", 7),
        ("EncData/data/0/compact_jwe", "...."),
        ("EncData/data/0/compact_jwe", "A" * (tokens.ITEM_CHARACTERS_MAX + 1)),
        ("EncData/data/0", None),
        ("SharedKeys/required", 1),
        ("SharedKeys/required", 4),
        ("SharedKeys/required", 2.0),
        ("SharedKeys/key_algorithm", "shamir"),
        ("SharedKeys/enc_shares", []),
        ("SharedKeys/enc_shares", [{}] * 11),
        ("SharedKeys/enc_shares/0/x5t_256", "AA"),
        ("SharedKeys/enc_shares/0/x5t_256", "A" * 44),
        ("SharedKeys/enc_shares/0/enc_key", "A" * 5000),
        ("SharedKeys/enc_shares/0/enc_key", 1),
    ],
)
def test_documents_out_of_bounds_are_refused(
    ten_officers: list[TestOfficer], path: str, value: object
) -> None:
    fields = json.loads(create_document(ten_officers[:3], 2))
    _set(path, value)(fields)
    with pytest.raises(InvalidFile):
        document.parse(canonical(fields))


@pytest.mark.parametrize(
    "header",
    [
        {"alg": "RSA1_5", "enc": "A256CBC-HS512", "kid": "any"},
        {"alg": "RSA-OAEP", "enc": "A256CBC-HS512", "kid": "any"},
        {"alg": "RSA-OAEP-256", "enc": "A256GCM", "kid": "any"},
        {"alg": "dir", "enc": "A256CBC-HS512", "kid": "any"},
        {"alg": "RSA-OAEP-256", "enc": "A256CBC-HS512", "kid": 1},
    ],
    ids=str,
)
def test_other_algorithms_are_refused_without_any_key(
    ten_officers: list[TestOfficer], header: dict[str, object]
) -> None:
    """No secret is needed to detect a share that Azure's own code would mishandle."""
    fields = json.loads(create_document(ten_officers[:3], 2))
    share = fields["SharedKeys"]["enc_shares"][0]
    share["enc_key"] = ".".join([encode(canonical(header)), *share["enc_key"].split(".")[1:]])
    with pytest.raises(InvalidFile):
        document.parse(canonical(fields))


def test_two_shares_for_one_certificate_and_repeated_fields_are_refused(
    ten_officers: list[TestOfficer],
) -> None:
    data = create_document(ten_officers[:3], 2)
    fields = json.loads(data)
    fields["SharedKeys"]["enc_shares"][1] = fields["SharedKeys"]["enc_shares"][0]
    for wrong in (
        canonical(fields),
        data.replace(b'"version":2', b'"version":2,"version":2'),
        data + b" " * items.DOCUMENT_BYTES_MAX,
        b"[" * 100_000,
        b'{"version":' + b"9" * 5000 + b"}",
        b"\xff",
        b"",
        b"null",
    ):
        with pytest.raises(InvalidFile):
            document.parse(wrong)


@pytest.fixture(scope="module")
def untouched(ten_officers: list[TestOfficer]) -> bytes:
    """A document, 2 of 3."""
    return create_document(ten_officers[:3], 2)


@pytest.mark.slow
@given(data=st.data())
@settings(max_examples=100, deadline=None)
def test_modified_bytes_raise_only_typed_errors(
    ten_officers: list[TestOfficer], untouched: bytes, data: st.DataObject
) -> None:
    """Any modification yields the same items or a SecurityDomainError."""
    content = bytearray(untouched)
    for _ in range(data.draw(st.integers(1, 3))):
        at = data.draw(st.integers(0, len(content) - 1))
        inserted = data.draw(st.binary(max_size=3) | st.sampled_from([b'"', b".", b"{", b"[", b"\\u0000"]))
        content[at : at + data.draw(st.integers(0, 40))] = inserted
    with contextlib.suppress(SecurityDomainError):
        assert plaintexts_of(open_as(bytes(content), ten_officers[:2])) == CONTENT


JSON_VALUES = st.recursive(
    st.none() | st.booleans() | st.integers() | st.floats() | st.text(max_size=20),
    lambda inner: st.lists(inner, max_size=3) | st.dictionaries(st.text(max_size=5), inner, max_size=3),
    max_leaves=5,
)


@pytest.mark.slow
@given(data=st.data())
@settings(max_examples=60, deadline=None)
def test_modified_values_raise_only_typed_errors(
    ten_officers: list[TestOfficer], untouched: bytes, data: st.DataObject
) -> None:
    """As above, with any value replaced by arbitrary JSON."""
    fields: Any = json.loads(untouched)
    at = fields
    while True:
        keys = list(at) if isinstance(at, dict) else list(range(len(at)))
        key = data.draw(st.sampled_from(keys))
        if not isinstance(at[key], dict | list) or not at[key] or data.draw(st.booleans()):
            break
        at = at[key]
    at[key] = data.draw(JSON_VALUES)
    with contextlib.suppress(SecurityDomainError):
        assert plaintexts_of(open_as(json.dumps(fields).encode(), ten_officers[:2])) == CONTENT
