"""Verifying a patched pool's evidence with only its root certificates and a copy of its repository."""

from __future__ import annotations

import tempfile
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path

import pytest

from hsm_pool.cli.common.runner import failure_of
from hsm_pool.cli.security_domain import evidence_files
from hsm_pool.cli.security_domain.evidence_files import AnchorOptions, Anchors
from hsm_pool.data_directory import pool_files
from hsm_pool.errors import EvidenceRefused, FirmwareRefused
from hsm_pool.partition.attestation.verifier import Expected
from hsm_pool.tools import firmware_repository
from mhsm.evidence.v1 import evidence_pb2
from tests.support.attested import TestPool
from tests.unit.partition.firmware.publisher import Publisher

EXPECTED = Expected(b"n" * 16, bytes(32))


@dataclass(frozen=True)
class Elsewhere:
    """A machine that has only a pool's root certificates, and evidence for each firmware version."""

    directory: Path
    publisher: Publisher
    evidence: dict[int, evidence_pb2.Evidence]

    def anchors(self, repository: Path | None) -> Anchors:
        roots = (self.directory / "platform.crt", self.directory / "owner.crt")
        return Anchors.load(self.directory / "no-pool", AnchorOptions(*roots, None, repository))


@pytest.fixture(params=[0, 8, 400])
def age_days(request: pytest.FixtureRequest) -> int:
    """The timestamp expires after a week, and the other metadata after a year."""
    return request.param


@pytest.fixture
def elsewhere(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, age_days: int) -> Elsewhere:
    signed_at = datetime.now(UTC).replace(microsecond=0) - timedelta(days=age_days)
    monkeypatch.setattr(firmware_repository, "_now", lambda: signed_at)
    pool, publisher = TestPool(tmp_path / "pool"), Publisher(tmp_path)
    (tmp_path / "platform.crt").write_bytes(pool.platform_root.certificate_pem)
    (tmp_path / "owner.crt").write_bytes(pool.owner_root.certificate_pem)
    publisher.publish(1, b"image")
    good = pool.nodes[0].attester.attest(EXPECTED.nonce, EXPECTED.report_data)
    evidence = {n: pool.nodes[0].changed(good, measurement=bytes([n]) * 48) for n in (1, 2)}
    return Elsewhere(tmp_path, publisher, evidence)


def test_the_repository_vouches_for_the_firmware_of_a_patched_pool(elsewhere: Elsewhere) -> None:
    """G5: firmware that the repository does not list is still rejected."""
    anchors = elsewhere.anchors(elsewhere.publisher.directory)
    claims = anchors.verifier.verify(elsewhere.evidence[1], EXPECTED)
    assert anchors.firmware_versions[claims.measurement] == 1
    with pytest.raises(EvidenceRefused, match=r"mhsm\.measurement"):
        anchors.verifier.verify(elsewhere.evidence[2], EXPECTED)
    assert Path(tempfile.gettempdir()).is_dir(), "the temporary directory still exists"


def test_only_an_expired_copy_causes_a_warning(elsewhere: Elsewhere, age_days: int, capsys) -> None:
    elsewhere.anchors(elsewhere.publisher.directory)
    assert ("expired on" in capsys.readouterr().err) == bool(age_days)


def test_listed_firmware_below_the_floor_is_rejected(elsewhere: Elsewhere, monkeypatch) -> None:
    directory = elsewhere.directory
    (directory / pool_files.OWNER_ROOT).parent.mkdir()
    (directory / "owner.crt").rename(directory / pool_files.OWNER_ROOT)
    monkeypatch.setattr(evidence_files, "security_version_floor", lambda _: 99)
    trust = AnchorOptions(directory / "platform.crt", firmware_repository=elsewhere.publisher.directory)
    with pytest.raises(EvidenceRefused, match="below the pool's minimum"):
        Anchors.load(directory, trust).verifier.verify(elsewhere.evidence[1], EXPECTED)


def test_without_a_repository_the_error_explains_how_to_verify_other_versions(elsewhere: Elsewhere) -> None:
    with pytest.raises(EvidenceRefused) as refused:
        elsewhere.anchors(None).verifier.verify(elsewhere.evidence[1], EXPECTED)
    failure = failure_of(refused.value)
    assert failure.exit_code == 6
    assert "--firmware-repository" in failure.next_steps
    assert "--policy" in failure.next_steps
    assert "--firmware-repository" not in failure_of(EvidenceRefused("a chain does not verify")).next_steps


def test_a_repository_with_tampered_metadata_is_rejected(elsewhere: Elsewhere) -> None:
    """G5: its signatures are verified under its root, also on an auditor's machine."""
    (targets,) = (elsewhere.publisher.directory / "metadata").glob("2.targets.json")
    targets.write_text(targets.read_text().replace("01" * 48, "02" * 48))
    with pytest.raises(FirmwareRefused):
        elsewhere.anchors(elsewhere.publisher.directory)
