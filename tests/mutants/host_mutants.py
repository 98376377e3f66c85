"""Mutants: what happens to a pool when the machine below it changes."""

from __future__ import annotations

from tests.mutants.mutant import Mutant

_RENEWAL = "tests/unit/node/supervision/test_renewal.py"
_RULES = "tests/unit/partition/sandbox/test_rules.py"
_CEREMONY_START = "tests/unit/partition/ceremony/test_ceremony_start.py"
_PASSAGE = "tests/unit/node/supervision/test_bind_mounts.py"

MUTANTS = (
    Mutant(
        "an agent stays whose rules keep its partition from starting",
        "G1",
        "hsm_pool/node/supervision/agent.py",
        "while not signals.stopping and not renewing.due(partition, member):",
        "while not signals.stopping:",
        (f"{_RENEWAL}::test_a_partition_starts_again_after_its_program_is_reinstalled",),
        fails_with="^TimeoutExpired",
    ),
    Mutant(
        "two agents end at once to be started anew",
        "G1",
        "hsm_pool/node/supervision/renewal.py",
        "not (self._is_its_turn() and self._other_members_respond())",
        "not self._other_members_respond()",
        (f"{_RENEWAL}::test_a_member_stops_only_in_its_time_slot_while_all_others_respond",),
    ),
    Mutant(
        "an agent ends for a partition that crashes for reasons of its own",
        "G1",
        "hsm_pool/node/supervision/renewal.py",
        " and bool(self._held.replaced())",
        "",
        (f"{_RENEWAL}::test_the_agent_exits_only_if_a_replaced_file_blocks_its_partition",),
    ),
    Mutant(
        "what is started again is led to a Python that was removed",
        "G1",
        "hsm_pool/node/supervision/bind_mounts.py",
        "    expose_paths(_mount_state.needed)\n",
        "",
        (f"{_PASSAGE}::test_renewed_bind_mounts_expose_a_replaced_directory",),
    ),
    Mutant(
        "who may become root is given all of /etc",
        "G3",
        "hsm_pool/partition/sandbox/landlock.py",
        "if _may_read_secrets() else [etc]",
        "if 0 in os.getresuid() else [etc]",
        (f"{_RULES}::test_only_an_ordinary_user_is_given_the_whole_configuration",),
    ),
    Mutant(
        "firmware is moved between directories",
        "G5",
        "hsm_pool/partition/firmware/update.py",
        "updater = _Client(",
        "updater = Updater(",
        (f"{_RULES}::test_firmware_is_fetched_under_the_first_version_of_landlock",),
    ),
    Mutant(
        "a partition that has keys ends for a ceremony",
        "G1",
        "hsm_pool/partition/ceremony/ceremony_start.py",
        "if partition.holding_keys():",
        "if False:",
        (f"{_CEREMONY_START}::test_reinstalled_partition_restarts_or_asks_for_a_restart",),
        fails_with="^PartitionStarting",
    ),
)
