"""Commands import lazily, so help and usage errors do not wait for heavy libraries."""

from __future__ import annotations

import subprocess
import sys

import click
import pytest

from hsm_pool.cli.common.lazy import LazyGroup
from hsm_pool.cli.main import mhsm

HEAVY = {"grpc", "cryptography", "rich", "google.protobuf", "structlog", "fsspec", "tuf", "yaml", "joserfc"}


def lazy_groups() -> list[LazyGroup]:
    """Return the command and its groups that defer commands."""
    context = click.Context(mhsm)
    groups = [mhsm, *(mhsm.get_command(context, name) for name in mhsm.list_commands(context))]
    return [group for group in groups if isinstance(group, LazyGroup)]


def test_each_deferred_command_exists_and_its_help_fits_a_line() -> None:
    groups = lazy_groups()
    assert len(groups) > 1
    for group in groups:
        for name, entry in group.deferred.items():
            command = group.get_command(click.Context(group), name)
            assert isinstance(command, click.Command)
            assert command.name == name
            assert 10 < len(entry.help) <= 62
            assert entry.help.endswith(".")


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
