"""A decoder bug stops every partition that runs it, and a patch returns them to service."""

from __future__ import annotations

from contextlib import closing

import pytest

from fabric_controller import settings
from fabric_controller.enclave_client import EnclaveClient
from fabric_controller.issuing import issue
from fabric_controller.journal import Journal
from fabric_controller.work import Issuer, RollOut, Verb, goal_entry
from hsm_pool.partition.firmware.slots import Slots
from tests.support.codec_bugs import SCOPE, with_faulty_decoder
from tests.support.firmware import edited_sources, release, versions
from tests.support.running_pool import mhsm, until

pytestmark = [pytest.mark.pool, pytest.mark.slow, pytest.mark.full, pytest.mark.timeout(600)]


@pytest.mark.sampled
@pytest.mark.parametrize("serving", [1, 0])
def test_a_patch_repairs_partitions_that_cannot_read_a_record(make_pool, tmp_path, serving):
    pool = make_pool(attended=False, options=("--activate", "--testing"))
    at = ("--data-dir", str(pool.directory))
    sources = with_faulty_decoder(tmp_path)
    release(pool.directory, "--sources", str(sources))
    for index in ("1", "2") if serving else ("0", "1", "2"):
        mhsm("fabric", "patch", "1", "--partition", index, *at)
    release(pool.directory)
    slots = Slots(pool.directory / "nodes/0/firmware")
    if not serving:  # only correct code can write the record
        mhsm("fabric", "patch", "2", "--partition", "0", *at)
    role = ("--role", "Managed HSM Crypto User", "--assignee", "alice", "--scope", SCOPE)
    mhsm("role", "assignment", "create", *role, *at)
    pool.await_states(["SERVING", "QUARANTINED", "QUARANTINED"])
    advice = [("status",), ("fabric", "status")]
    if not serving:
        pool.down()
        slots.revert(1)
        advice.insert(0, ("up",))
    for command in advice:
        printed = mhsm(*command, *at, check=False).stderr
        assert 0 <= printed.find("mhsm firmware release") < printed.find("mhsm help recovery"), printed

    mhsm("fabric", "patch", "2", *at)
    assert versions(pool.directory) == [2, 2, 2]
    assert SCOPE in mhsm("role", "assignment", "list", "--scope", SCOPE, "--json", *at).stdout
    status = mhsm("status", *at).stdout
    assert "quarantined" not in status
    assert "does not stay up" not in status


def test_an_image_that_cannot_read_a_version_reaches_no_other_partition(make_pool, tmp_path):
    pool = make_pool(attended=False, options=("--activate", "--testing"))
    at = ("--data-dir", str(pool.directory))
    with pool.client() as client:
        client.create_key("orders", key_type="EC", curve="P-256")
    line = "def decode_version(message: record_pb2.KeyVersionRecord) -> ObjectVersion:\n"
    bug = f'{line}    if message.key_id == "orders":\n        raise ValueError\n'
    sources = edited_sources(tmp_path, "hsm_pool/partition/store/codec.py", line, bug)
    release(pool.directory, "--sources", str(sources))
    assert "cannot read a stored record" in mhsm("fabric", "patch", "1", *at, check=False).stderr
    assert versions(pool.directory) == [1, 0, 0]
    with pool.client() as client:
        assert all(client.sign("orders", "ES256", bytes(32)) for _ in range(50))

    # A fault can also appear between the next partition's activation and its restart.
    fabric = settings.load(pool.directory / "fabric" / "fabric.json")
    slots = Slots(pool.directory / "nodes/1/firmware")
    with closing(Journal(pool.directory / "fabric", range(3))) as journal, EnclaveClient(fabric) as enclave:
        with journal.exclusive():
            journal.append(goal_entry(RollOut((1,), {1: pool.status(1).incarnation}, 1)))
            for verb, argument in ((Verb.STAGE, 1), (Verb.DRAIN, None), (Verb.ACTIVATE, 1)):
                issue(journal, enclave, verb, 1, Issuer.CONTROLLER, argument)
            assert slots.active().version == 1
        until(lambda: journal.refresh().halted, 60, "the patch to halt")
    assert (slots.active().version, slots.active().confirmed) == (0, True)
    pool.await_states(["SERVING"] * 3)

    mhsm("fabric", "rollback", *at)
    refused = mhsm("fabric", "patch", "1", "--partition", "2", *at, check=False)
    assert "version 1 has failed on partition 0" in refused.stderr
    assert versions(pool.directory) == [0, 0, 0]
