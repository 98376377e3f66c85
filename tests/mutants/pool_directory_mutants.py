"""Mutants of the handling of copied and moved pool directories."""

from __future__ import annotations

from tests.mutants.mutant import Mutant

_MOVED = "tests/unit/common/test_moved_directory.py"
_RUNNING = "tests/unit/client/test_running_connection.py"

MUTANTS = (
    Mutant(
        "a copied pool writes to the original's directory",
        "G1",
        "hsm_pool/common/moved_directory.py",
        "or is_same_file(home, written_for):",
        "or written_for.exists():",
        (f"{_MOVED}::test_settings_resolve_to_the_current_directory_location",),
    ),
    Mutant(
        "a command run on a copied directory connects to the original pool",
        "G8",
        "hsm_pool/client/connection.py",
        '    elif (home / "pool.json").is_file() and written_in.is_dir():\n',
        "    elif False:\n",
        (f"{_RUNNING}::test_a_copied_directory_never_leads_to_the_pool_that_it_was_copied_from",),
    ),
)
