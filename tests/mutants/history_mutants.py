"""Mutants of the two checks that keep a pool in one etcd cluster."""

from __future__ import annotations

from dataclasses import replace

from tests.mutants.mutant import Mutant

NO_SPLIT = "tests/integration/node/etcd_procedures/test_one_history.py::test_no_split"
_AGENT = Mutant(
    "a node starts a member of another cluster",
    "G2",
    "hsm_pool/node/etcd/store_disk.py",
    "            self._foreign = self._find_foreign_data()\n",
    "",
    (
        "tests/unit/node/etcd/test_member_origin.py::test_a_member_does_not_start_with_the_result_of_a_procedure",
    ),
)
_PARTITION = Mutant(
    "a partition uses an endpoint of another cluster",
    "G2",
    "hsm_pool/partition/store/etcd_client.py",
    "if not self._cluster.accepts(endpoint.number, listed):",
    "if False:",
    ("tests/unit/partition/store/test_cluster_check.py::test_nothing_is_sent_to_a_foreign_member",),
)
EITHER_CHECK = (_AGENT, _PARTITION)
"""With only one of these, the pool still does not split."""
MUTANTS: tuple[Mutant, ...] = (
    *EITHER_CHECK,
    replace(
        _AGENT,
        name="neither a node nor its partition checks the cluster",
        tests=(NO_SPLIT,),
        elsewhere=_PARTITION.changes,
    ),
)
