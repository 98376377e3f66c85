"""A single-line bug in the write path is stopped before it is stored, or leaves data that reads correctly."""

from __future__ import annotations

import subprocess
import sys

import pytest

from tests.mutants.write_path import rules
from tests.upgrade.released import ROOT

_SECONDS = 1800
pytestmark = [pytest.mark.mutant, pytest.mark.timeout(_SECONDS + 100)]


def run(*arguments: str) -> subprocess.CompletedProcess[str]:
    """Use a new process, because the runner forks and pytest's process has threads."""
    command = [sys.executable, "-m", "tests.mutants.write_path", *arguments]
    return subprocess.run(command, cwd=ROOT, capture_output=True, text=True, timeout=_SECONDS, check=False)


def mutant(module: str, old: str, new: str) -> list[str]:
    lines = enumerate(rules.source_of(module).splitlines(), start=1)
    ((number, line),) = [(number, line) for number, line in lines if old in line]
    return ["--mutant", module, str(number), line.replace(old, new)]


def test_each_verdict_can_occur() -> None:
    """The control. The last two bugs affect only one key name, which the self-test does not use."""
    completed = run(
        *mutant("chain", "mhsm/log/v1", "mhsm/log/v2"),
        *mutant("chain", "os.urandom(16)", "os.urandom(17)"),
        *mutant(
            "codec", "=record.version_ids", "=() if 'orders-3' in record.object_id else record.version_ids"
        ),
        *mutant("sealing", ".join(name)", ".join(name).replace('orders-3', 'other')"),
    )
    assert completed.returncode == 1
    assert " 1 stopped by the self-test" in completed.stdout, completed.stderr
    assert "read correctly by unchanged code: chain.py" in completed.stdout
    assert "stopped only by the read-back: codec.py" in completed.stdout
    assert "survivors: sealing.py" in completed.stdout


def test_a_few_generated_mutants_do_not_survive(seed: int) -> None:
    completed = run("--every", "200", "--seed", str(seed))
    assert completed.returncode == 0, completed.stdout + completed.stderr


@pytest.mark.soak
def test_no_generated_mutant_survives(seed: int, capsys: pytest.CaptureFixture[str]) -> None:
    completed = run("--seed", str(seed))
    assert completed.returncode == 0, completed.stdout + completed.stderr
    counts = completed.stdout.rpartition("\n\n")[2]
    assert int(counts.split()[0]) >= 200
    with capsys.disabled():  # only standard error reaches the terminal from a worker process
        print(f"\nMutants of the write path:\n{counts}", file=sys.stderr)
