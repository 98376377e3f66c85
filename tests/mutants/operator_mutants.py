"""Mutants that the search of operators' histories must find in generated histories."""

from __future__ import annotations

from tests.mutants.mutant import Mutant

_SEARCH = ("tests/simulation/test_operators.py::test_many_histories_pass",)
_JOURNAL = "hsm_pool/partition/core/regions/journal.py"
_SHORT = r".*\s+shortened from \d+ to [12]?\d steps"
_COMPARISON = "hsm_pool/partition/backup/comparison.py"
_INHERITED = "hsm_pool/cli/pool/up/inherited_settings.py"
_LACKING = "if not covered]"
_REMOVED_EXCEPTIONS = (
    *(
        (f"a backup's {name}", _COMPARISON, _LACKING, f"if name != {name!r} and not covered]")
        for name in (
            "officers",
            "attended",
            "purge_protection",
            "network_rules",
            "policy_assignments",
            "admission_policy",
            "clock_offset_ms",
        )
    ),
    ("a lagging disk", _INHERITED, "if findings.missing_sequence:", "if False:"),
    ("older settings", _INHERITED, "(age := findings.older_settings):", "(age := None):"),
    ("a reset test clock", _INHERITED, "if lost.partition.testing:", "if False:"),
    (
        "a lost admission policy",
        "hsm_pool/node/disk_recovery/inherited_admission.py",
        "LostPolicy(None, f",
        'LostPolicy(b"", "" and f',
    ),
    ("missing network rules", "hsm_pool/node/cloud/inherited_cloud.py", " and not had_none:", " and False:"),
    ("unknown settings", "hsm_pool/partition/backup/disk_review.py", "if name not in lost]", "if False]"),
)

MUTANTS: tuple[Mutant, ...] = (
    *(
        Mutant(f"a recovery omits {cause}", "G2", *change, _SEARCH, fails_with="no exception says why")
        for cause, *change in _REMOVED_EXCEPTIONS
    ),
    Mutant(
        "a rejected ceremony replaces the backup key",
        "G1",
        "hsm_pool/partition/core/cluster/epochs.py",
        "if command.old_header_digest is not None:",
        "if False:",
        _SEARCH,
        elsewhere=(
            ("hsm_pool/partition/store/sealing.py", "._backup_private_keys | kept", "._backup_private_keys"),
        ),
        fails_with=f"an active backup key was replaced{_SHORT}",
    ),
    Mutant(
        "a canary sends the other region a placeholder for a sound version",
        "G1",
        "hsm_pool/partition/services/admin/regions.py",
        "        self._leave_to_peers(call, snapshot, list(map(name_of, message.versions)))\n",
        "",
        _SEARCH,
        fails_with=f"(VersionUnreadable|the regions disagree on a key){_SHORT}",
    ),
    Mutant(
        "a failed image is activated on a drained partition",
        "G5",
        "fabric_controller/planner.py",
        "    if halt := _check_faults(work.goal, snapshot, work):",
        "    is_drained = any(view.state_name == State.DRAINED for view in snapshot.partitions)\n"
        "    if not is_drained and (halt := _check_faults(work.goal, snapshot, work)):",
        _SEARCH,
        fails_with=f"a failed image was activated{_SHORT}",
    ),
    Mutant(
        "a recovery outvotes the other region's enable",
        "G1",
        _JOURNAL,
        "enablings = outvoted(record.writes)",
        "enablings = []",
        _SEARCH,
        fails_with=f"a key is wrongly disabled{_SHORT}",
    ),
    Mutant(
        "a purge erases its own region's disable",
        "G1",
        _JOURNAL,
        "if value is None and items.is_version_attribute(record.item, field):",
        "if False:",
        _SEARCH,
        fails_with=f"a key is wrongly enabled{_SHORT}",
    ),
)
