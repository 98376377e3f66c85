"""Mutants of the handling of changes and differences in the host system."""

from __future__ import annotations

from tests.mutants.mutant import Mutant

_RENEWAL = "tests/unit/node/supervision/test_renewal.py"
_RULES = "tests/unit/partition/sandbox/test_rules.py"
_CEREMONY_START = "tests/unit/partition/ceremony/test_ceremony_start.py"
_BIND_MOUNTS = "tests/unit/node/supervision/test_bind_mounts.py"

MUTANTS = (
    Mutant(
        "an agent does not restart when its stale sandbox rules block its partition",
        "G1",
        "hsm_pool/node/supervision/agent.py",
        "while not signals.stopping and not restart.due(partition, member):",
        "while not signals.stopping:",
        (f"{_RENEWAL}::test_a_partition_starts_again_after_its_program_is_reinstalled",),
        fails_with="^TimeoutExpired",
    ),
    Mutant(
        "two agents restart at the same time",
        "G1",
        "hsm_pool/node/supervision/renewal.py",
        "not (self._in_time_slot() and self._other_members_respond())",
        "not self._other_members_respond()",
        (f"{_RENEWAL}::test_a_member_stops_only_in_its_time_slot_while_all_others_respond",),
    ),
    Mutant(
        "an agent restarts after a partition crash although no file was replaced",
        "G1",
        "hsm_pool/node/supervision/renewal.py",
        " and bool(self._held.replaced())",
        "",
        (f"{_RENEWAL}::test_the_agent_exits_only_if_a_replaced_file_blocks_its_partition",),
    ),
    Mutant(
        "a restarted process uses stale bind mounts of a removed Python installation",
        "G1",
        "hsm_pool/node/supervision/bind_mounts.py",
        "    expose_paths(_mount_state.needed)\n",
        "",
        (f"{_BIND_MOUNTS}::test_renewed_bind_mounts_expose_a_replaced_directory",),
    ),
    Mutant(
        "the sandbox exposes all of /etc to a privileged non-root process",
        "G3",
        "hsm_pool/partition/sandbox/landlock.py",
        "if _may_read_secrets() else [etc]",
        "if 0 in os.getresuid() else [etc]",
        (f"{_RULES}::test_only_an_ordinary_user_is_given_the_whole_configuration",),
    ),
    Mutant(
        "a firmware download renames files across directories, which Landlock v1 denies",
        "G5",
        "hsm_pool/partition/firmware/update.py",
        "updater = _Client(",
        "updater = Updater(",
        (f"{_RULES}::test_firmware_is_fetched_under_the_first_version_of_landlock",),
    ),
    Mutant(
        "a partition that holds keys restarts to begin a ceremony",
        "G1",
        "hsm_pool/partition/ceremony/ceremony_start.py",
        "if partition.holding_keys():",
        "if False:",
        (f"{_CEREMONY_START}::test_reinstalled_partition_restarts_or_asks_for_a_restart",),
        fails_with="^PartitionStarting",
    ),
)
