"""G7: the verifier and the partitions check every signature for validity and for the right signer."""

from __future__ import annotations

import base64
import dataclasses
import json
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from hsm_pool.errors import CheckpointRefused
from hsm_pool.partition.audit import files
from hsm_pool.partition.audit.checkpoint import Note
from mhsm.peer.v1 import peer_pb2
from tests.unit.partition.audit.logs import Honest, ThreeLogs, verify

pytestmark = pytest.mark.usefixtures("prompt_syncs")


def _broken(line: str) -> str:
    """Return a signature line with the same key and another signature."""
    head, _, encoded = line.rpartition(" ")
    data = base64.b64decode(encoded)
    return f"{head} {base64.b64encode(data[:-1] + bytes([data[-1] ^ 1])).decode()}"


def _with_broken(text: str, number: int) -> str:
    """Return a note with one of its signatures broken."""
    note = Note.parse(text)
    lines = list(note.signatures)
    lines[number] = _broken(lines[number])
    return Note(note.checkpoint, tuple(lines)).text


def _in_checkpoints(pool: Path, key: str, change: Callable[[dict[str, object]], None]) -> None:
    """Modify the newest line that has the given key in the checkpoint file of log 0."""
    path = files.list_files(pool / "nodes/0/audit", files.CHECKPOINTS)[-1]
    lines = [json.loads(line) for line in path.read_bytes().splitlines()]
    change(next(line for line in reversed(lines) if key in line))
    path.write_text("".join(json.dumps(line) + "\n" for line in lines))


def _own(pool: Path) -> None:
    def change(line: dict[str, object]) -> None:
        line["checkpoint"] = _with_broken(str(line["checkpoint"]), 0)

    _in_checkpoints(pool, "checkpoint", change)


def _cosignature(pool: Path) -> None:
    def change(line: dict[str, object]) -> None:
        (first, *others) = line["cosignatures"]  # type: ignore[misc]
        line["cosignatures"] = [_broken(first), *others]

    _in_checkpoints(pool, "cosignatures", change)


def _noted(number: int) -> Callable[[Path], None]:
    def forge(pool: Path) -> None:
        path = pool / "nodes/1/audit" / files.PEERS
        document = json.loads(path.read_bytes())
        document["logs"][0]["checkpoint"] = _with_broken(document["logs"][0]["checkpoint"], number)
        path.write_text(json.dumps(document))

    return forge


FORGED = {
    "of a log": _own,
    "of a peer below it": _cosignature,
    "of a log that a witness noted": _noted(0),
    "of the witness below it": _noted(1),
}


@pytest.mark.parametrize("forge", FORGED.values(), ids=FORGED)
def test_verify_checks_each_signature(honest: Honest, copied: Path, forge: Callable[[Path], None]) -> None:
    forge(copied)
    found = {finding.description for finding in verify(copied, honest.pool_id).findings}
    assert any("checkpoint signature of" in what for what in found), found


@pytest.fixture
def logs(tmp_path: Path, provisioned: Path) -> Iterator[ThreeLogs]:
    three = ThreeLogs(tmp_path / "pool", provisioned)
    three.checkpoint()
    yield three
    three.close()


def test_witness_rejects_a_checkpoint_signed_by_another_partition(logs: ThreeLogs) -> None:
    """The other partition's key is certified, and the checkpoint names the requester's log."""
    last = Note.parse(_newest(logs)).checkpoint
    following = dataclasses.replace(last, number=last.number + 1, previous=last.digest)
    for index, refused in ((2, True), (0, False)):
        signer = logs.trails[index].signer
        request = peer_pb2.CosignRequest(
            checkpoint=signer.sign(following).text, signer=signer.public.message(), old_size=last.size
        )
        if refused:
            with pytest.raises(CheckpointRefused, match="belongs to another partition"):
                logs.trails[1].witness.cosign(request, 0)
        else:
            assert logs.trails[1].witness.cosign(request, 0).cosignature


def test_a_noted_checkpoint_that_its_own_partition_cosigned_is_detected(logs: ThreeLogs) -> None:
    """The cosignature must come from a witness; otherwise no other partition has seen the log."""
    path = logs.log_directory(1) / files.PEERS
    document = json.loads(path.read_bytes())
    (entry,) = (entry for entry in document["logs"] if "/partition/0/" in entry["checkpoint"].split("\n")[0])
    note = Note.parse(entry["checkpoint"])
    own = logs.trails[0].signer.cosign(note.checkpoint)
    entry["checkpoint"] = Note(note.checkpoint, (note.signatures[0], own)).text
    path.write_text(json.dumps(document))
    found = {finding.description for finding in verify(logs.directory, logs.pool_id).findings}
    assert any("a partition has cosigned its own checkpoint" in what for what in found), found


def test_one_peer_does_not_cosign_for_both(logs: ThreeLogs, monkeypatch: pytest.MonkeyPatch) -> None:
    """The two cosignatures must come from two different partitions."""
    trail = logs.trails[0]

    def always_the_same(_: int, request: peer_pb2.CosignRequest) -> peer_pb2.CosignResponse:
        signer = logs.trails[2].signer
        checkpoint = Note.parse(request.checkpoint).checkpoint
        return peer_pb2.CosignResponse(
            known_size=request.old_size, signer=signer.public.message(), cosignature=signer.cosign(checkpoint)
        )

    monkeypatch.setattr(trail, "_cosign_peer", always_the_same)
    logs.read(0)
    trail.step()
    newest = Note.parse(_newest(logs)).checkpoint.number
    (path,) = files.list_files(logs.log_directory(0), files.CHECKPOINTS)
    lines = [json.loads(line) for line in path.read_bytes().splitlines()]
    assert sum("cosignatures" in line and line["number"] == newest for line in lines) == 1


def _newest(logs: ThreeLogs) -> str:
    newest = logs.trails[0].history.newest
    assert newest
    return newest.text
