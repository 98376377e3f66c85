"""G5: officers and `mhsm attest` check evidence against the firmware that the pool's nodes verified."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from hsm_pool.cli.security_domain.evidence_files import AnchorOptions, Anchors
from hsm_pool.data_directory import pool_files
from hsm_pool.errors import EvidenceRefused, FirmwareRefused
from hsm_pool.partition.attestation import admission_policy as admission
from hsm_pool.partition.attestation.verifier import Expected
from hsm_pool.partition.firmware.slots import Slots
from hsm_pool.partition.firmware.update import FirmwareSource
from tests.support.attested import TestPool
from tests.unit.partition.firmware.publisher import Publisher

EXPECTED = Expected(b"n" * 16, bytes(32))


@pytest.fixture
def pool(tmp_path: Path) -> TestPool:
    return TestPool(tmp_path / "pool")


@pytest.fixture
def directory(tmp_path: Path, pool: TestPool) -> Path:
    """A data directory whose nodes have verified firmware versions 1 and 2."""
    directory = tmp_path / "data"
    for name, root in (
        (pool_files.PLATFORM_ROOT, pool.platform_root),
        (pool_files.OWNER_ROOT, pool.owner_root),
    ):
        (directory / name).parent.mkdir(parents=True, exist_ok=True)
        (directory / name).write_bytes(root.certificate_pem)
    (tmp_path / "publisher").mkdir()
    publisher = Publisher(tmp_path / "publisher")
    for version in (1, 2):
        publisher.publish(version, b"image", version)
    for index in range(3):
        metadata = directory / "nodes" / str(index) / "firmware" / "metadata"
        FirmwareSource(publisher.directory, metadata, publisher.root).refresh()
    return directory


def admitted(pool: TestPool, anchors: Anchors) -> list[int]:
    """Return the firmware versions that these anchors accept, using the repository's measurements."""
    node, found = pool.nodes[0], []
    good = node.attester.attest(EXPECTED.nonce, EXPECTED.report_data)
    for version in (1, 2):
        evidence = node.changed(good, measurement=bytes([version]) * 48, security_version=version)
        try:
            anchors.verifier.verify(evidence, EXPECTED)
        except EvidenceRefused:
            continue
        found.append(version)
    return found


def test_firmware_below_the_floor_of_any_node_is_refused(
    directory: Path, pool: TestPool, tmp_path: Path
) -> None:
    """G4, G5: such firmware gets no shares, even if its own node has lost its floor."""
    conditions = [{"claim": "mhsm.security_version", "greaterOrEquals": 1}]
    document = {"version": "1.0.0", "anyOf": [{"authority": admission.AUTHORITY, "allOf": conditions}]}
    policy = tmp_path / "policy.json"
    policy.write_text(json.dumps(document))
    assert admitted(pool, Anchors.load(directory, AnchorOptions())) == [1, 2]
    Slots(directory / "nodes/2/firmware").raise_floor(2)
    for given in (None, policy):
        assert admitted(pool, Anchors.load(directory, AnchorOptions(policy=given))) == [2]
    roots = (directory / pool_files.PLATFORM_ROOT, directory / pool_files.OWNER_ROOT)
    elsewhere = Anchors.load(tmp_path / "elsewhere", AnchorOptions(*roots, policy))
    assert admitted(pool, elsewhere) == [1, 2], "without the directory the policy says it all"


def test_an_unreadable_firmware_floor_is_reported(directory: Path) -> None:
    (directory / "nodes/1/firmware/floor").write_text("two")
    with pytest.raises(FirmwareRefused, match="must contain an integer"):
        Anchors.load(directory, AnchorOptions())
