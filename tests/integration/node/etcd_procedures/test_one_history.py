"""G1, G2: after any of etcd's own procedures, the pool has one history, and its status leads to a repair."""

from __future__ import annotations

import itertools
import random
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, nullcontext
from functools import partial
from typing import NamedTuple

import pytest

from hsm_pool.client.pool import Pool
from hsm_pool.errors import KeyNotFound, KeyNotUsable, MHSMError
from mhsm.keys.v1.keys_pb2 import KeyAttributes
from tests.integration.node.etcd_procedures.procedures import (
    AT_ONE_NODE,
    PROCEDURES,
    member_of,
    node_held_down,
    others_paused,
)
from tests.integration.status import sites
from tests.integration.status.scripted_operator import Ending, Operator, read_findings
from tests.support import etcd_by_hand as by_hand
from tests.support.loopback_machines import ALL
from tests.support.running_pool import until

pytestmark = [pytest.mark.slow, pytest.mark.pool, pytest.mark.needs("etcdctl"), pytest.mark.timeout(900)]


class Case(NamedTuple):
    site: str
    procedure: str
    count: int

    def __str__(self):
        return "-".join(map(str, self))


SITES = ("OneMachine", "ThreeMachines")
CASES = [
    *itertools.starmap(Case, itertools.product(SITES, PROCEDURES, (1, 2, 3))),
    *itertools.starmap(Case, itertools.product(SITES, AT_ONE_NODE, (1,))),
]


@pytest.fixture(scope="module")
def parent(tmp_path_factory):
    return tmp_path_factory.mktemp("etcd-procedures")


def disable_key(client, _=None):
    client.update_key("keys/revoked", key_attributes=KeyAttributes(enabled=False))


def enter(parent, case, nodes, site):
    """Take a snapshot that lacks the key "latest" and a revocation, and then apply the procedure."""
    site.other_pool = parent / "other/OneMachine-unattended/saved/pool"
    site.snapshot = site.home / "snapshot.db"
    site.start()
    site.create_key("revoked")
    by_hand.retry(member_of(site, 0), "snapshot", "save", site.snapshot)
    site.create_key("latest")
    with site.client() as client:
        disable_key(client)
    (PROCEDURES | AT_ONE_NODE)[case.procedure](site, nodes)


def prepared(parent, case):
    if case.procedure == "other-pool":
        (parent / "other").mkdir(exist_ok=True)
        sites.prepared(parent / "other", sites.OneMachine, attended=False)
    return sites.prepared(parent, getattr(sites, case.site), attended=False)


def at_each_partition(site, call, seconds):
    """Return what each partition responds: None for a success, or else the error."""

    def attempt(index):
        with Pool.connect(site.operator, partition=index, timeout_seconds=seconds) as client:
            try:
                call(client, index)
            except MHSMError as error:
                return error
        return None

    with ThreadPoolExecutor() as executor:
        return list(executor.map(attempt, ALL))


def assert_no_split(site, seconds):
    """Write at each partition, and check that none contradicts a write. Return those that acknowledged."""
    names = [f"at-{index}-{uuid.uuid4()}" for index in ALL]

    def write(client, index):
        client.create_key(names[index], key_type="EC", curve="P-256")

    errors = at_each_partition(site, write, seconds)
    writers = [index for index in ALL if errors[index] is None]
    site.keys.update(names[index] for index in writers)

    def read_all(client, _):
        for name in site.keys:
            client.get_key(f"keys/{name}")

    assert not [each for each in at_each_partition(site, read_all, seconds) if isinstance(each, KeyNotFound)]
    errors = at_each_partition(site, lambda pool, _: pool.sign("keys/revoked", "ES256", bytes(32)), seconds)
    assert None not in errors, "a disabled key has signed"
    return writers


def await_true_status(site, case, nodes):
    intact = set(ALL) - set(nodes) if case.count == 1 else set()
    seen = {}

    def is_true():
        seen.update(read_findings(site))
        healthy = {each["index"] for each in seen["store_members"] if each["health"] == "HEALTHY"}
        serving = {row["index"] for row in seen["partitions"] if row["fresh"]}
        effects = {finding["effect"] for finding in seen["findings"]}
        if intact:
            return healthy == intact and serving >= intact and "LESS_REDUNDANCY" in effects
        return not healthy and not serving and "ALL_CALLS_FAIL" in effects

    until(is_true, 60, lambda: f"a true status: {seen}")
    assert seen["failure_tolerance"] == 0


def run_case(parent, case, seed):
    nodes = random.Random(f"{seed} {case}").sample(ALL, case.count)
    with prepared(parent, case) as site:
        enter(parent, case, nodes, site)
        assert_no_split(site, seconds=2)
        await_true_status(site, case, nodes)
        if case.count == 1:
            assert set(assert_no_split(site, seconds=30)) == set(ALL)
        operator = Operator(site, {}, may_discard=False)
        if case[1:] == ("other-pool", 3):  # no disk has the pool, so its officers recover nothing
            with pytest.raises(AssertionError, match="security-domain"):
                operator.follow()
            return
        assert operator.follow() is (Ending.HEALTHY if case.count == 1 else Ending.NEW_POOL)
        only_snapshot_is_left = case.count == len(ALL) and case.procedure.startswith("restore")
        expected = {"first", "revoked"} if only_snapshot_is_left else site.keys
        for index in ALL:
            with site.client(index) as client:
                assert {key.name.split("/")[1] for key in client.list_keys()} >= expected
                with nullcontext() if only_snapshot_is_left else pytest.raises(KeyNotUsable):
                    client.sign("keys/revoked", "ES256", bytes(32))


def test_a_sample(parent, seed):
    case = random.Random(seed).choice([each for each in CASES if each.count == 1])
    print(case)
    run_case(parent, case, seed)


@pytest.mark.full
@pytest.mark.independent
@pytest.mark.sampled("case.site")
@pytest.mark.parametrize("case", CASES, ids=str)
def test_a_procedure(parent, case, seed):
    run_case(parent, case, seed)


@pytest.mark.full
@pytest.mark.independent
@pytest.mark.sampled
@pytest.mark.parametrize("procedure", [*PROCEDURES, *AT_ONE_NODE])
def test_the_controller_repairs_one_node(parent, procedure, seed):
    case = Case("OneMachine", procedure, 1)
    with prepared(parent, case) as site:
        site.start = partial(site.up, options="--auto-heal")
        nodes = random.Random(f"{seed} {case}").sample(ALL, 1)
        enter(parent, case, nodes, site)
        admission = site.node_directory(nodes[0]) / "admission.json"
        until(
            lambda: admission.exists() and not read_findings(site)["findings"],
            120,
            lambda: str(site.status()),
        )
        assert set(assert_no_split(site, seconds=30)) == set(ALL)


@pytest.mark.full
@pytest.mark.parametrize("procedure", ["restore", "force-new-cluster"])
def test_no_split(parent, procedure):
    """Either check prevents the split by itself, so tests/mutants runs this test without each of them."""
    with sites.prepared(parent, sites.OneMachine, attended=False) as site, ExitStack() as stack:
        site.start()
        site.create_key("revoked")
        member = member_of(site, 2)
        with node_held_down(site, 2):
            by_hand.retry(member_of(site, 0), "snapshot", "save", site.home / "snapshot.db")
            # Partition 2 can then reach only its own node's member, which cannot stop the others.
            stack.enter_context(others_paused(site, "store_member"))
            if procedure == "restore":
                by_hand.restore(site.home / "snapshot.db", member, with_cluster_flags=False)
            else:
                by_hand.force_new_cluster(member)
        errors = at_each_partition(site, disable_key, seconds=10)
        assert None not in errors, "a partition has acknowledged a write without two of the pool's members"
