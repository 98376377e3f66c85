"""Shares of Azure's format, submitted officer by officer (G4): as strict as those of our own."""

from __future__ import annotations

import itertools
import json
import uuid
from typing import Any

import pytest
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey
from hypothesis import given, settings
from hypothesis import strategies as st

from security_domain.azure import document, domain, tokens
from security_domain.azure.items import Item
from security_domain.azure.recovery import AzureRecovery
from security_domain.azure.submission import Context, make_submission, seal_submission
from security_domain.encoding import canonical
from security_domain.errors import (
    InvalidFile,
    InvalidOfficers,
    InvalidShare,
    QuorumMissing,
    ShareRefused,
    SubmissionRefused,
)
from security_domain.officers import parse_officer
from security_domain.recovery import SUBMISSIONS_MAX
from security_domain.secret import Secret
from security_domain.submission import (
    RECOVERY,
    SHARE_ROTATION,
    VERIFICATION,
    officers_digest,
)
from tests.support.running_pool import TestOfficer
from tests.unit.security_domain.helpers import ATTEMPT, all_error_text, create


def azure_file(officers: list[TestOfficer], required: int) -> tuple[bytes, bytes]:
    """Make a domain; return (our own file, document of Azure's format)."""
    new = create(officers, required)
    certificates = [officer.certificate_der for officer in officers]
    return new.file, domain.make(new.core, new.file, certificates, required)


@pytest.fixture(scope="module")
def files(ten_officers: list[TestOfficer]) -> tuple[bytes, bytes]:
    """A domain of three officers with a quorum of two."""
    return azure_file(ten_officers[:3], 2)


def attempt(file: bytes, **options: Any) -> AzureRecovery:
    return AzureRecovery(file, ATTEMPT, X25519PrivateKey.generate(), **options)


def share_for(recovery: AzureRecovery, file: bytes, officer: TestOfficer, *agreed: Any) -> bytes:
    """Return an honest officer's submission."""
    return make_submission(
        document.parse(file),
        officer.key,
        officer.certificate_der,
        ATTEMPT,
        recovery.exchange_public_key,
        *agreed,
    )


@pytest.mark.exhaustive
@pytest.mark.parametrize(("required", "total"), [(2, 3), (3, 3), (3, 4), (2, 10), (10, 10)])
def test_every_quorum_opens_and_one_fewer_does_not(
    ten_officers: list[TestOfficer], required: int, total: int
) -> None:
    """G4: opening yields the domain's core and the file in our own format."""
    own, file = azure_file(ten_officers[:total], required)
    for quorum in itertools.combinations(ten_officers[:total], required):
        recovery = attempt(file)
        for number, officer in enumerate(quorum, start=1):
            with pytest.raises(QuorumMissing):
                recovery.opened()
            progress = recovery.submit(share_for(recovery, file, officer))
            assert (progress.accepted, progress.complete) == (number, number == required)
        core, brought = recovery.opened()
        assert brought == own
        assert core.generation == 1
        with pytest.raises(SubmissionRefused, match="complete"):
            recovery.submit(share_for(recovery, file, quorum[0]))


def test_a_wrong_share_is_named_even_at_exactly_the_quorum(
    ten_officers: list[TestOfficer], files: tuple[bytes, bytes]
) -> None:
    """G4: forged, another officer's, another domain's and truncated shares; correct ones still open it."""
    _, file = files
    parsed, other = document.parse(file), document.parse(azure_file(ten_officers[:3], 2)[1])
    recovery = attempt(file)
    recovery.submit(share_for(recovery, file, ten_officers[0]))
    own = [document.open_share(parsed, o.key, thumbprint(o)).reveal() for o in ten_officers[:3]]
    foreign = document.open_share(other, ten_officers[1].key, thumbprint(ten_officers[1])).reveal()
    changed = bytes([own[1][0] ^ 1]) + own[1][1:]
    context = Context(ATTEMPT, recovery.exchange_public_key, document_digest=parsed.digest)
    for forged in (own[0], own[2], foreign, changed, own[1][:-2], own[1] + own[1][:2], b"", bytes(64)):
        submission = seal_submission(
            context, ten_officers[1].certificate_der, ten_officers[1].key, Secret(forged)
        )
        with pytest.raises(ShareRefused) as refused:
            recovery.submit(submission)
        assert refused.value.officer == thumbprint(ten_officers[1])
        assert forged.hex()[:16] not in all_error_text(refused.value) or not forged
    assert recovery.accepted_officers == [thumbprint(ten_officers[0])]
    assert recovery.submit(share_for(recovery, file, ten_officers[1])).complete


def test_stale_foreign_and_repeated_submissions_are_refused(
    ten_officers: list[TestOfficer], files: tuple[bytes, bytes]
) -> None:
    """G4: of another attempt, exchange key, document, officer or key; nothing changes."""
    _, file = files
    recovery, earlier = attempt(file), attempt(file)
    strange_file = azure_file(ten_officers[:3], 2)[1]
    strange = attempt(strange_file)
    parsed = document.parse(file)
    good = share_for(recovery, file, ten_officers[0])
    refused = [
        share_for(earlier, file, ten_officers[0]),
        share_for(strange, strange_file, ten_officers[0]),
        make_submission(
            document.parse(strange_file),
            ten_officers[0].key,
            ten_officers[0].certificate_der,
            ATTEMPT,
            recovery.exchange_public_key,
        ),
        make_submission(
            parsed,
            ten_officers[0].key,
            ten_officers[0].certificate_der,
            b"another-attempt!",
            recovery.exchange_public_key,
        ),
        seal_submission(
            Context(ATTEMPT, recovery.exchange_public_key, document_digest=parsed.digest),
            ten_officers[5].certificate_der,
            ten_officers[5].key,
            Secret(bytes(64)),
        ),
        seal_submission(
            Context(ATTEMPT, recovery.exchange_public_key, document_digest=parsed.digest),
            ten_officers[1].certificate_der,
            ten_officers[0].key,
            document.open_share(parsed, ten_officers[1].key, thumbprint(ten_officers[1])),
        ),
    ]
    for submission in refused:
        with pytest.raises(SubmissionRefused):
            recovery.submit(submission)
    assert recovery.submit(good).accepted == 1
    with pytest.raises(SubmissionRefused, match="before"):
        recovery.submit(share_for(recovery, file, ten_officers[0]))
    assert recovery.submit(share_for(recovery, file, ten_officers[2])).complete


def test_a_share_is_accepted_only_for_its_agreed_purpose(
    ten_officers: list[TestOfficer], files: tuple[bytes, bytes]
) -> None:
    """G4: a request for verification cannot trick officers into handing out the domain."""
    _, file = files
    to = officers_digest([thumbprint(officer) for officer in ten_officers[3:6]], 2)
    others = officers_digest([thumbprint(officer) for officer in ten_officers[4:7]], 2)
    agreements = [(RECOVERY,), (VERIFICATION,), (SHARE_ROTATION, to), (SHARE_ROTATION, others)]
    for wanted in agreements:
        options = dict(zip(("purpose", "detail"), wanted, strict=False))
        recovery = attempt(file, **options)
        for given_for in agreements:
            if given_for != wanted:
                with pytest.raises(SubmissionRefused, match="approved a different"):
                    recovery.submit(share_for(recovery, file, ten_officers[0], *given_for))
        assert recovery.submit(share_for(recovery, file, ten_officers[0], *wanted)).accepted == 1


def test_attempts_are_bounded(ten_officers: list[TestOfficer], files: tuple[bytes, bytes]) -> None:
    """G8: refused submissions count, too."""
    recovery = attempt(files[1])
    for _ in range(SUBMISSIONS_MAX):
        with pytest.raises(SubmissionRefused):
            recovery.submit(b"{}")
    with pytest.raises(SubmissionRefused, match=f"at most {SUBMISSIONS_MAX}"):
        recovery.submit(share_for(recovery, files[1], ten_officers[0]))
    assert recovery.accepted_officers == []


def test_officer_inputs_are_validated_before_submission(
    ten_officers: list[TestOfficer], files: tuple[bytes, bytes]
) -> None:
    """G8: another key's certificate, a non-officer, and an invalid exchange key."""
    _, file = files
    parsed = document.parse(file)
    exchange_key = X25519PrivateKey.generate().public_key().public_bytes_raw()
    with pytest.raises(InvalidOfficers, match="does not match the certificate"):
        make_submission(parsed, ten_officers[0].key, ten_officers[1].certificate_der, ATTEMPT, exchange_key)
    with pytest.raises(InvalidOfficers, match="no share"):
        make_submission(parsed, ten_officers[7].key, ten_officers[7].certificate_der, ATTEMPT, exchange_key)
    with pytest.raises(SubmissionRefused):
        make_submission(parsed, ten_officers[0].key, ten_officers[0].certificate_der, ATTEMPT, bytes(32))


def test_a_document_whose_share_was_replaced_is_noticed_by_its_officer(
    ten_officers: list[TestOfficer], files: tuple[bytes, bytes]
) -> None:
    """G4: the commitment is in the key id, which Azure's clients do not look at."""
    _, file = files
    parsed = document.parse(file)
    share = document.open_share(parsed, ten_officers[1].key, thumbprint(ten_officers[1]))
    fields = json.loads(file)
    entry = fields["SharedKeys"]["enc_shares"][0]
    entry["enc_key"] = tokens.wrap(ten_officers[0].key.public_key(), share, parsed.shares[0].commitment)
    with pytest.raises(InvalidShare, match="not the one"):
        document.open_share(
            document.parse(canonical(fields)), ten_officers[0].key, thumbprint(ten_officers[0])
        )
    assert {uuid.UUID(wrapped.commitment).version for wrapped in parsed.shares} == {8}
    entry["enc_key"] = tokens.wrap(ten_officers[0].key.public_key(), share, str(uuid.uuid4()))
    unnamed = document.parse(canonical(fields))
    assert unnamed.shares[0].commitment == "", "a document of a service that does not commit itself"
    assert (
        document.open_share(unnamed, ten_officers[0].key, thumbprint(ten_officers[0])).reveal()
        == share.reveal()
    )


@pytest.mark.slow
@settings(max_examples=100, deadline=None)
@given(data=st.data())
def test_no_modified_byte_is_accepted(
    ten_officers: list[TestOfficer], files: tuple[bytes, bytes], data: st.DataObject
) -> None:
    """G4, property test; a rejection leaves the state unchanged."""
    _, file = files
    recovery = attempt(file)
    good = share_for(recovery, file, ten_officers[0])
    changed = bytearray(good)
    changed[data.draw(st.integers(0, len(good) - 1))] ^= data.draw(st.integers(1, 255))
    with pytest.raises(SubmissionRefused):
        recovery.submit(bytes(changed))
    assert recovery.submit(good).accepted == 1


@given(st.binary(max_size=300))
def test_arbitrary_bytes_are_rejected(files: tuple[bytes, bytes], data: bytes) -> None:
    """G8: always a typed error, never a crash."""
    with pytest.raises(SubmissionRefused):
        attempt(files[1]).submit(data)


def thumbprint(officer: TestOfficer) -> str:
    """Return the thumbprint of an officer's certificate."""
    return parse_officer(officer.certificate_der).thumbprint


def test_only_documents_with_the_expected_items_open(
    ten_officers: list[TestOfficer], files: tuple[bytes, bytes]
) -> None:
    """G8: extra, missing, mistagged or mixed items are rejected; the quorum that wrote them may be faulty."""
    own = files[0]

    def opened(data: bytes) -> list[Item]:
        parsed = document.parse(data)
        shares = [
            document.open_share(parsed, officer.key, thumbprint(officer)) for officer in ten_officers[:2]
        ]
        return document.open_items(parsed, shares)

    items = opened(files[1])
    assert [item.tag for item in items] == [domain.CORE_TAG, f"{domain.FILE_TAG}_0"]
    assert domain.open_core(items)[1] == own
    core, file = items
    (_, others_file) = opened(azure_file(ten_officers[:3], 2)[1])
    for wrong in (
        [*items, Item("another", Secret(b"x"))],
        [*items, Item(f"{domain.FILE_TAG}_2", Secret(b""))],
        [core, Item(f"{domain.FILE_TAG}_1", file.plaintext)],
        [core],
        [file],
        [],
        [core, others_file],
        [Item(domain.CORE_TAG, Secret(b"{}")), file],
    ):
        with pytest.raises(InvalidFile):
            domain.open_core(wrong)
