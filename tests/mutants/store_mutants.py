"""Mutants of the store layer and its use of etcd."""

from __future__ import annotations

from tests.mutants.mutant import Mutant

_CLIENT = "tests/unit/partition/store/test_etcd_client.py"
_SNAPSHOTS = "tests/unit/partition/store/test_snapshots.py"
_UNOPENED = "tests/unit/partition/store/test_unopened.py"
_UPKEEP = "tests/unit/partition/store/test_upkeep.py"
_LIFECYCLE = "tests/unit/partition/runtime/test_lifecycle.py"

MUTANTS: tuple[Mutant, ...] = (
    Mutant(
        "a watch fragment is treated as a complete revision",
        "G2",
        "hsm_pool/partition/store/etcd_client.py",
        "        if not response.fragment:\n            yield from self._flush()\n",
        "        yield from self._flush()\n",
        (f"{_CLIENT}::test_a_watcher_that_catches_up_gets_every_revision_whole",),
    ),
    Mutant(
        "store maintenance checks only the local member's database size",
        "G1",
        "hsm_pool/partition/runtime/jobs/store_maintenance.py",
        " or self._check_due()",
        "",
        (f"{_UPKEEP}::test_the_housekeeper_defragments_another_member_although_its_own_has_room",),
    ),
    Mutant(
        "a corruption alarm is disarmed like a quota alarm",
        "G1",
        "hsm_pool/partition/store/etcd_client.py",
        "action=rpc_pb2.AlarmRequest.GET, alarm=rpc_pb2.NOSPACE),",
        "action=rpc_pb2.AlarmRequest.GET),",
        (f"{_CLIENT}::test_corruption_alarm_differs_from_a_full_store_and_is_never_disarmed",),
        (
            (
                "hsm_pool/partition/store/etcd_client.py",
                "                if member.alarm == rpc_pb2.NOSPACE:\n",
                "                if member.alarm:\n",
            ),
        ),
    ),
    Mutant(
        "two members are defragmented at the same time",
        "G1",
        "hsm_pool/partition/runtime/jobs/store_maintenance.py",
        "            return status.alarm\n        return False\n",
        "            return status.alarm\n        return True\n",
        (f"{_UPKEEP}::test_member_is_not_defragmented_while_another_one_is_defragmenting",),
    ),
    Mutant(
        "a purged key version can still be loaded lazily",
        "G2",
        "hsm_pool/partition/store/lazy_records.py",
        "rest._entries = self._entries.updated(removed)",
        "rest._entries = self._entries",
        (f"{_UNOPENED}::test_a_changed_version_is_the_new_one_and_a_purged_one_is_gone",),
    ),
    Mutant(
        "a partition confirms an epoch key before sealing it to disk",
        "G1",
        "hsm_pool/partition/runtime/key_search.py",
        "            return self._lifecycle.flush_seal()\n",
        "            return True\n",
        (
            "tests/integration/store/test_full_disk_rotation.py::test_a_partition_confirms_a_new_key_only_after_it_is_sealed",
        ),
    ),
    Mutant(
        "a failed write of the seal is ignored when a key is added",
        "G1",
        "hsm_pool/partition/runtime/lifecycle.py",
        "        if failure := self._status.seal_failure:\n",
        "        if failure := None:\n",
        (f"{_LIFECYCLE}::test_a_failed_write_of_the_seal_is_reported_and_retried",),
    ),
    Mutant(
        "a quarantine during adoption leaves the replica running",
        "G6",
        "hsm_pool/partition/runtime/lifecycle.py",
        "        if self._quarantine:\n",
        "        if False:\n",
        (f"{_LIFECYCLE}::test_a_quarantine_during_adoption_stops_the_new_replica",),
    ),
    Mutant(
        "a write after a snapshot hides a pending write in that snapshot",
        "G2",
        "hsm_pool/partition/store/replica.py",
        "        return min(pending, snapshot.head.sequence)\n",
        "        return pending if pending <= snapshot.head.sequence else 0\n",
        (f"{_SNAPSHOTS}::test_a_later_write_does_not_hide_a_pending_write_in_the_snapshot",),
    ),
    Mutant(
        "a lease that started after a snapshot was taken validates a rejection",
        "G2",
        "hsm_pool/partition/store/committer.py",
        "            elif leased and ",
        "            elif ",
        (f"{_SNAPSHOTS}::test_a_new_lease_does_not_validate_a_rejection_based_on_older_state",),
        fails_with="^KeyNotFound",
    ),
)
