"""A decoder bug stops every partition that runs it, and a patch returns them to service."""

from __future__ import annotations

import pytest

from hsm_pool.partition.firmware.slots import Slots
from tests.support.firmware import edited_sources, release, versions
from tests.support.running_pool import mhsm

pytestmark = [pytest.mark.pool, pytest.mark.slow, pytest.mark.full, pytest.mark.timeout(600)]

SCOPE = "/keys/payroll"
LINE = "                scope=entry.scope,"
BUG = f'scope=entry.scope if entry.scope != "{SCOPE}" else int(entry.scope),'


@pytest.mark.parametrize("serving", [1, 0])
def test_a_patch_repairs_partitions_that_cannot_read_a_record(make_pool, tmp_path, serving):
    pool = make_pool(attended=False, options=("--activate", "--testing"))
    at = ("--data-dir", str(pool.directory))
    sources = edited_sources(tmp_path, "hsm_pool/partition/store/codec.py", LINE, BUG)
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
