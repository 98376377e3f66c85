"""Commands import lazily, so help and usage errors do not wait for heavy libraries."""

from __future__ import annotations

import subprocess
import sys

import pytest

HEAVY = {"grpc", "cryptography", "rich", "google.protobuf", "structlog", "fsspec", "tuf", "yaml", "joserfc"}


@pytest.mark.exhaustive
@pytest.mark.parametrize(
    ("arguments", "imported"),
    [
        (["--help"], set()),
        (["key", "--help"], {"cryptography"}),
        (["key", "list", "--help"], {"cryptography"}),
        (["certificate", "--help"], set()),
        (["secret", "list", "--help"], set()),
        (["up", "--help"], set()),
        (["down", "--help"], set()),
        (["kill", "--help"], set()),
    ],
    ids=" ".join,
)
def test_help_imports_no_library_that_it_does_not_need(arguments: list[str], imported: set[str]) -> None:
    program = (
        "import sys\n"
        "from hsm_pool.cli.main import mhsm\n"
        f"mhsm.main({arguments!r}, 'mhsm', standalone_mode=False)\n"
        f"print('imported', *({HEAVY!r} & set(sys.modules)))"
    )
    output = subprocess.run(
        [sys.executable, "-c", program], capture_output=True, text=True, check=True
    ).stdout
    assert set(output.splitlines()[-1].split()[1:]) <= imported
