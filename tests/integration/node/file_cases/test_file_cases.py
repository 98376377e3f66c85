"""G1, G7: after damage to a file, everything works, the controller repairs it, or a finding's steps do."""

from __future__ import annotations

import random

import pytest

from hsm_pool.node.files import table
from tests.integration.node.file_cases.aged_pool import AgedPool
from tests.integration.node.file_cases.cases import CASES, FILES, NODE, NODE_DIRECTORY, damage
from tests.integration.node.file_cases.owner import Owner
from tests.support.running_pool import until


def run_case(parent, case, seed):
    """Return how the case has ended. Callers with the same ``parent`` share the preparation of the pool."""
    home = parent / case.file.pool
    home.mkdir(exist_ok=True)
    with AgedPool(home, case.file.pool) as pool:
        pool.restore()
        if case.is_running:
            pool.use("mhsm up")
        file = max(pool.root.glob(case.file.pattern))
        owner = Owner(pool, file)
        damage(file, case.way, pool.older / file.relative_to(pool.root), random.Random(f"{seed} {case}"))
        if case.is_running:
            owner.restore_health()
            if not owner.followed and not pool.automatic_repairs():
                restart_node(pool)  # a process reads most files only when it starts
        else:
            owner.start()
        owner.restore_health()
        if pool.failure_of_audit():
            # A partition reads its old checkpoints in the background, after it has begun to serve.
            until(lambda: pool.report().findings, 60, "a finding about the audit log")
            owner.restore_health()
            assert pool.failure_of_audit() == ""
        if owner.followed:
            return f"finding {' '.join(owner.followed)}"
        return "repaired" if pool.automatic_repairs() else "works"


def restart_node(pool):
    before = pool.node(NODE).process_ids["node_agent"]
    pool.use(f"mhsm kill {NODE} --what agent")
    until(lambda: pool.node(NODE).process_ids["node_agent"] != before, 30, "the agent's exit")


@pytest.fixture(scope="module")
def parent(tmp_path_factory):
    return tmp_path_factory.mktemp("file-cases")


def test_each_kind_of_file_of_a_node_has_cases():
    names = [file.pattern.removeprefix("pool/") for file in FILES if file.pattern.startswith(NODE_DIRECTORY)]
    names.append("nodes/0/pki/rest-formats")  # only stored pools have it; see test_lost_files.py
    kinds = {kind for kind in table.KINDS if any(each.startswith("nodes/N/") for each in kind.patterns)}
    assert kinds <= set(map(table.kind_of, names))


@pytest.mark.pool
@pytest.mark.slow
@pytest.mark.timeout(600)
def test_a_sample(parent, seed):
    case = random.Random(seed).choice([each for each in CASES if each.file.pool == "new"])
    print(case, run_case(parent, case, seed))


@pytest.mark.pool
@pytest.mark.slow
@pytest.mark.full
@pytest.mark.timeout(900)
@pytest.mark.sampled("case.is_running", count=3)
@pytest.mark.parametrize("case", CASES, ids=str)
def test_each_case(parent, case, seed):
    print(case, run_case(parent, case, seed))
