"""G4: the requests that a ceremony rejects. The child process and the shares are real."""

from __future__ import annotations

import io
import struct
from contextlib import closing

import pytest

from hsm_pool.errors import CeremonyState, InvalidField, PartitionStarting, ShareRefused
from hsm_pool.partition.audit.record import Operation
from hsm_pool.partition.ceremony import frames
from hsm_pool.partition.ceremony.ceremonies import Ceremonies
from hsm_pool.partition.core.access.roles import Access, DataAction
from hsm_pool.partition.runtime.status import PartitionState, Status
from hsm_pool.partition.store.committer import Requester
from mhsm.ceremony.v1 import ceremony_pb2
from mhsm.record.v1.record_pb2 import PoolHeader
from security_domain import domain
from security_domain.azure import document
from security_domain.azure import domain as azure_domain
from security_domain.azure import submission as azure_submission
from security_domain.submission import RECOVERY, VERIFICATION, make_submission
from tests.support.provisioned_partition import activated, provisioned, with_status

pytestmark = pytest.mark.exhaustive


def requester() -> Requester:
    return Requester(Access(("admin",), DataAction.SECURITY_DOMAIN_UPLOAD), Operation("", "admin"))


@pytest.fixture(scope="module")
def files(officers) -> dict[str, bytes]:
    """One security domain in both formats."""
    certificates = [officer.certificate_der for officer in officers]
    new = domain.create("p" * 32, 1, certificates, 2)
    return {"native": new.file, "azure": azure_domain.make(new.core, new.file, certificates, 2)}


@pytest.fixture
def submit(files):
    def submit(ceremonies, officer, form, purpose=VERIFICATION):
        begun = ceremonies.current()
        attempt = (begun.attempt_id, begun.exchange_public_key, purpose, b"")
        if form == "native":
            share = make_submission(files[form], officer.key, *attempt)
        else:
            parsed = document.parse(files[form])
            share = azure_submission.make_submission(parsed, officer.key, officer.certificate_der, *attempt)
        return ceremonies.submit_share(begun.attempt_id, share, requester())

    return submit


@pytest.mark.parametrize(("form", "other_form"), [("native", "azure"), ("azure", "native")])
def test_rejected_requests_leave_the_accepted_shares(files, officers, submit, form, other_form) -> None:
    partition = activated(files["native"])
    partition.status.header.azure_security_domain_file = files["azure"]
    with closing(Ceremonies(partition)) as ceremonies:
        begun = ceremonies.verify()
        submit(ceremonies, officers[0], form)
        with pytest.raises(ShareRefused, match="determines the format"):
            submit(ceremonies, officers[1], other_form)
        with pytest.raises(ShareRefused, match="purpose"):
            submit(ceremonies, officers[1], form, RECOVERY)
        with pytest.raises(CeremonyState, match="only during a recovery"):
            ceremonies.upload_restore_blob(begun.attempt_id, b"{}", requester())
        with pytest.raises(CeremonyState, match="a ceremony is in progress"):
            ceremonies.rotate_key_encryption_key(requester())
        with pytest.raises(CeremonyState, match="a ceremony is in progress"):
            ceremonies.verify()
        with pytest.raises(InvalidField, match="must be 16 bytes"):
            ceremonies.cancel(begun.attempt_id[:-1])
        assert ceremonies.accepted_shares == 1
        assert submit(ceremonies, officers[1], form).complete


def test_a_share_needs_a_file_in_its_format(files, officers, submit) -> None:
    with closing(Ceremonies(activated(files["native"]))) as ceremonies:
        ceremonies.verify()
        with pytest.raises(ShareRefused, match="no security-domain file in this format"):
            submit(ceremonies, officers[0], "azure")


@pytest.mark.parametrize("send", [Ceremonies.submit_share, Ceremonies.upload_restore_blob])
def test_the_attempt_ends_if_its_child_dies_during_a_request(files, monkeypatch, send) -> None:
    with closing(Ceremonies(provisioned())) as ceremonies:
        begun = ceremonies.init_recovery(files["native"])
        child = ceremonies._attempts.current.child
        ask = child.ask

        def die_then_ask(request):
            child._process.kill()
            child._process.wait()
            return ask(request)

        monkeypatch.setattr(child, "ask", die_then_ask)
        with pytest.raises(CeremonyState, match="exited before it responded"):
            send(ceremonies, begun.attempt_id, b"{}", requester())
        assert ceremonies._attempts.current is None


def test_a_locked_pool_rejects_another_file(files) -> None:
    locked = with_status(Status(PartitionState.LOCKED, header=PoolHeader(security_domain_file=b"own")))
    with pytest.raises(InvalidField, match="must be omitted"):
        Ceremonies(locked).init_recovery(files["native"])


def test_an_unconfirmed_download_blocks_activation_and_recovery(files) -> None:
    partition = activated(files["native"])
    partition.status.header.unconfirmed = True
    with pytest.raises(CeremonyState, match="download"):
        Ceremonies(partition).download([], 2, "request")
    with pytest.raises(CeremonyState, match="recovery requires"):
        Ceremonies(partition).init_recovery(files["native"])


def test_a_starting_partition_does_not_report_that_the_pool_is_active() -> None:
    with pytest.raises(PartitionStarting):
        Ceremonies(with_status(Status())).download([], 2, "request")


def test_a_share_rotation_needs_new_officers(files) -> None:
    """Without them, the child would run a verification."""
    with pytest.raises(InvalidField, match="new officers"):
        Ceremonies(activated(files["native"])).rotate_shares([], 2)


@pytest.mark.parametrize(
    ("data", "message"),
    [
        (b"\0\0", "length prefix"),
        (struct.pack(">I", frames.FRAME_BYTES_MAX + 1), "at most"),
        (struct.pack(">I", 2) + b"x", "expected 2 bytes, got 1"),
    ],
)
def test_a_damaged_frame_is_rejected(data: bytes, message: str) -> None:
    with pytest.raises(ValueError, match=message):
        frames.read_frame(io.BytesIO(data), ceremony_pb2.CeremonyResponse)
