"""Mutants of the merge and the exchange between two regions."""

from __future__ import annotations

from tests.mutants.mutant import Mutant

_EXCHANGE = "hsm_pool/partition/core/regions/exchange.py"
_MERGE = "hsm_pool/partition/core/regions/merge.py"
_JOURNAL = "hsm_pool/partition/core/regions/journal.py"
_PROPERTIES = "tests/unit/partition/core/regions/test_convergence.py"
_SCHEDULES = (f"{_PROPERTIES}::test_regions_converge_and_lose_no_version",)
_FAULTS = "tests/unit/partition/core/regions/test_schedules.py"
_INTERNAL = "tests/unit/partition/core/regions/test_internal_writes.py"
_CHAOS = ("tests/chaos/test_regions.py::test_two_regions_keep_their_promises",)

MUTANTS: tuple[Mutant, ...] = (
    Mutant(
        "chaos detects that a change that arrives overwrites a concurrent one",
        "G1",
        _EXCHANGE,
        "**resolve(merged)}\n",
        "**resolve(change.writes)}\n",
        _CHAOS,
        fails_with="the regions differ",
    ),
    Mutant(
        "the merge keeps the write that arrived last",
        "G1",
        _MERGE,
        "    ordered = sorted((*first, *second), key=_position)\n",
        "    ordered = (*first, *second)\n",
        (f"{_PROPERTIES}::test_the_merge_is_commutative_associative_and_idempotent",),
    ),
    Mutant(
        "the merge drops a key version that the other region has not seen",
        "G1",
        "hsm_pool/partition/core/regions/items.py",
        "tuple(dict.fromkeys((*ordered, *present))))\n",
        "tuple(ordered or present))\n",
        _SCHEDULES,
        elsewhere=(
            (
                _MERGE,
                "[*earlier, *(version_id for version_id in later if version_id not in earlier)]\n",
                "later\n",
            ),
        ),
    ),
    Mutant(
        "a region applies a repeated change again",
        "G6",
        _EXCHANGE,
        "        if change.number <= region.received:\n",
        "        if not change.number:\n",
        _SCHEDULES,
    ),
    Mutant(
        "a write is settled while a concurrent one can still arrive",
        "G1",
        _JOURNAL,
        "write.number > region.settled}\n",
        "write.number > region.acknowledged}\n",
        _SCHEDULES,
    ),
    Mutant(
        "a count identifies a region's history",
        "G6",
        "hsm_pool/partition/core/regions/history.py",
        "digests[index] not in {0, expected}\n",
        "False\n",
        (f"{_FAULTS}::test_regions_agree_after_a_rollback",),
    ),
    Mutant(
        "a purge destroys a key that the other region has recovered",
        "G1",
        _JOURNAL,
        "        if isinstance(command, RecoverDeletedObject):\n",
        "        if not command:\n",
        (f"{_FAULTS}::test_no_scheduled_purge_destroys_a_key_that_was_recovered_unseen",),
    ),
    Mutant(
        "a disabling that a recovery repeats can be skipped",
        "G1",
        _JOURNAL,
        "        is_repeated = write.restates == earlier.number\n",
        "        is_repeated = False\n",
        (f"{_INTERNAL}::test_a_disabling_survives_both_recoveries_wherever_the_delivery_pauses",),
    ),
)
