"""G4, G8: a document, share or submission is rejected if only one of its fields is invalid."""

from __future__ import annotations

import json
from dataclasses import replace
from datetime import UTC, datetime
from unittest.mock import Mock

import pytest
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey

from security_domain import container, shares, submission, wrapping
from security_domain.azure import document, restore_blob, transfer_key
from security_domain.azure import submission as azure_submission
from security_domain.azure.recovery import AzureRecovery
from security_domain.encoding import canonical, encode, parse_object
from security_domain.errors import (
    InvalidFile,
    InvalidShare,
    OtherVersion,
    QuorumMissing,
    ShareRefused,
    SubmissionRefused,
)
from security_domain.recovery import Recovery
from security_domain.secret import Secret
from tests.unit.security_domain.azure_documents import create_document
from tests.unit.security_domain.helpers import ATTEMPT, create

OTHER_VALUES = {
    "format": "other/1",
    "pool_id": "other",
    "generation": 2,
    "document_digest": encode(bytes(32)),
    "attempt_id": encode(bytes(16)),
    "exchange_key_digest": encode(bytes(32)),
    "purpose": submission.VERIFICATION,
    "detail": encode(bytes(32)),
}
COMMON_FIELDS = ("format", "attempt_id", "exchange_key_digest", "purpose", "detail")


@pytest.fixture(scope="module")
def domain(ten_officers):
    return create(ten_officers[:3], 2)


@pytest.fixture(scope="module")
def azure_file(ten_officers):
    return create_document(ten_officers[:3], 2)


def assert_field_is_verified(recovery, message, key, name):
    """Alter one field and sign again. The encrypted share remains valid for the recovery."""
    fields = json.loads(message)
    del fields["signature"]
    with pytest.raises(SubmissionRefused):
        recovery.submit(submission.sign(fields | {name: OTHER_VALUES[name]}, key))
    assert recovery.submit(submission.sign(fields, key)).accepted == 1


@pytest.mark.parametrize("name", [*COMMON_FIELDS, "pool_id", "generation"])
def test_each_signed_field_of_a_submission_must_match(ten_officers, domain, name):
    key = ten_officers[0].key
    recovery = Recovery(domain.file, ATTEMPT)
    message = submission.make_submission(domain.file, key, ATTEMPT, recovery.exchange_public_key)
    assert_field_is_verified(recovery, message, key, name)


@pytest.mark.parametrize("name", [*COMMON_FIELDS, "document_digest"])
def test_each_signed_field_of_an_azure_submission_must_match(ten_officers, azure_file, name):
    officer = ten_officers[0]
    recovery = AzureRecovery(azure_file, ATTEMPT, X25519PrivateKey.generate())
    message = azure_submission.make_submission(
        document.parse(azure_file),
        officer.key,
        officer.certificate_der,
        ATTEMPT,
        recovery.exchange_public_key,
    )
    assert_field_is_verified(recovery, message, officer.key, name)


@pytest.mark.parametrize("name", ["pool_id", "generation"])
def test_a_file_must_have_the_identity_of_its_secrets(domain, name):
    file = container.parse(domain.file)
    domain.core.check(file)
    with pytest.raises(InvalidFile):
        domain.core.check(replace(file, **{name: OTHER_VALUES[name]}))


@pytest.mark.parametrize(("valid", "step"), [(1, -1), (container.SHARING_MAX, 1)], ids=["low", "high"])
def test_the_sharing_number_is_limited(domain, valid, step):
    fields = json.loads(domain.file)
    container.parse(canonical(fields | {"sharing": valid}))
    with pytest.raises(InvalidFile):
        container.parse(canonical(fields | {"sharing": valid + step}))


def test_a_newer_file_is_not_reported_as_damaged(domain):
    newer = container.FORMAT.rpartition("/")[0] + "/99"
    with pytest.raises(OtherVersion):
        container.parse(canonical(json.loads(domain.file) | {"format": newer, "added": 1}))


def test_the_size_and_the_number_of_values_of_an_object_are_limited():
    data = b'{"a":[1,2]}'
    parse_object(data, len(data), {"a": list}, values_max=3)
    with pytest.raises(InvalidFile):
        parse_object(data, len(data) - 1, {"a": list}, values_max=3)
    with pytest.raises(InvalidFile):
        parse_object(data, len(data), {"a": list}, values_max=2)


def test_an_officer_detects_a_share_that_does_not_match_its_commitment(ten_officers, domain):
    file = container.parse(domain.file)
    entry, _ = submission.open_own_share(file, ten_officers[0].key)
    altered = replace(file, officers=(replace(entry, share_commitment=bytes(32)), *file.officers[1:]))
    with pytest.raises(InvalidShare):
        submission.open_own_share(altered, ten_officers[0].key)


def test_the_size_of_a_wrapped_share_is_limited(ten_officers):
    def round_trip(data):
        key = ten_officers[0].key
        return wrapping.unwrap_by_officer(key, "id", wrapping.wrap_to_officer(key.public_key(), "id", data))

    assert round_trip(b"share") == b"share"
    with pytest.raises(InvalidShare):
        round_trip(bytes(wrapping.JWE_CHARACTERS_MAX))


def test_an_oversized_or_duplicate_share_is_rejected():
    first, second, _ = shares.split(Secret(bytes(32)), 2, 3)
    assert shares.combine([first, second], 2).reveal() == bytes(32)
    for mnemonics in ([first, second.ljust(1000)], [first, second, second], [first, first]):
        with pytest.raises(InvalidShare):
            shares.combine(mnemonics, 2)


@pytest.mark.parametrize(("valid", "invalid"), [(3, 2), (10, 11)])
def test_the_number_of_officers_in_an_azure_document_is_limited(azure_file, valid, invalid):
    def with_officers(count):
        fields = json.loads(azure_file)
        entries = fields["SharedKeys"]["enc_shares"]
        entries[:] = [entries[0] | {"x5t_256": encode(bytes([index]) * 32)} for index in range(count)]
        return canonical(fields)

    document.parse(with_officers(valid))
    with pytest.raises(InvalidFile):
        document.parse(with_officers(invalid))


@pytest.mark.parametrize(
    ("indexes", "error"), [((0,), QuorumMissing), ((1, 2), ShareRefused)], ids=["no quorum", "wrong key"]
)
def test_no_key_is_used_for_a_restore_blob_that_must_fail(
    ten_officers, azure_file, monkeypatch, indexes, error
):
    """A key on a token may need a PIN or a touch for each decryption."""
    open_share = Mock(wraps=document.open_share)
    monkeypatch.setattr(restore_blob, "open_share", open_share)
    pairs = [(ten_officers[0].key, ten_officers[index].certificate_der) for index in indexes]
    with pytest.raises(error):
        restore_blob.make_restore_blob(document.parse(azure_file), pairs, ten_officers[3].certificate_der)
    open_share.assert_not_called()


@pytest.mark.parametrize("name", ["not_before", "not_after"])
def test_the_validity_of_an_exchange_key_needs_a_time_zone(name):
    validity = {"not_before": datetime(2026, 1, 1, tzinfo=UTC), "not_after": datetime(2026, 1, 2, tzinfo=UTC)}
    validity[name] = validity[name].replace(tzinfo=None)
    with pytest.raises(InvalidFile, match="time zone"):
        transfer_key.make_exchange_key("pool", **validity)
