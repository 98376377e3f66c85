"""Copies the source tree for mutation and runs tests against the copy."""

from __future__ import annotations

import contextlib
import os
import shutil
import subprocess
import sys
import tempfile
from collections.abc import Iterator, Sequence
from pathlib import Path

from tests.mutants.mutant import Mutant
from tests.mutants.verdict import FAILURES_VARIABLE, Failure, read_failures
from tests.support.running_pool import ROOT
from tests.upgrade.released import HISTORY

TESTS_SECONDS = 1500
"""Timeout for one pytest run. On a busy machine, tests that start pools take minutes."""
_COPIED = ("hsm_pool", "security_domain", "fabric_controller", "proto", "tests", "pyproject.toml")


def _copy_file(source: str, target: str) -> None:
    if source.endswith(".pyc"):  # most of the bytes; Python replaces these files and never changes them
        with contextlib.suppress(OSError):
            os.link(source, target)
            return
    shutil.copy2(source, target)


def copy_tree(target: Path) -> Path:
    """Copy the files that the tests need, including bytecode so that pool processes do not recompile."""
    ignored = shutil.ignore_patterns(".hypothesis")
    for name in _COPIED:
        source = ROOT / name
        if source.is_dir():
            shutil.copytree(source, target / name, ignore=ignored, copy_function=_copy_file)
        else:
            target.mkdir(parents=True, exist_ok=True)
            shutil.copy(source, target / name)
    (target / ".programs").symlink_to(ROOT / ".programs")
    return target


@contextlib.contextmanager
def mutated(tree: Path, mutant: Mutant) -> Iterator[None]:
    """Apply a mutant to a copied tree, and restore the files afterwards."""
    with contextlib.ExitStack() as restore:
        for name, old, new in mutant.changes:
            text = (tree / name).read_text()
            assert text.count(old) == 1, f"{name} no longer contains the text that the mutant replaces"
            original = (tree / name).stat()
            # Python uses the modification time to decide whether cached bytecode is still valid.
            restore.callback(os.utime, tree / name, ns=(original.st_atime_ns, original.st_mtime_ns))
            restore.callback((tree / name).write_text, text)
            (tree / name).write_text(text.replace(old, new))
        yield


def run_tests(
    tree: Path, tests: Sequence[str], seed: int
) -> tuple[subprocess.CompletedProcess[str], list[Failure]]:
    """Run tests of a copied tree against that tree, up to the first failure."""
    failures = tree / "failures.jsonl"
    failures.unlink(missing_ok=True)
    environment = {
        **os.environ,
        "PYTHONPATH": f"{tree}{os.pathsep}{tree / 'proto' / 'gen'}",
        "PYTHONDONTWRITEBYTECODE": "1",
        "MHSM_HISTORY": str(HISTORY),
        FAILURES_VARIABLE: str(failures),
    }
    origin = subprocess.run(
        [sys.executable, "-c", "import hsm_pool, mhsm; print(hsm_pool.__file__)"],
        cwd="/",
        env=environment,
        capture_output=True,
        text=True,
        check=True,
    ).stdout.strip()
    assert Path(origin).is_relative_to(tree), "the copy is not what would be tested"
    options = ["-q", "-x", "-p", "no:cacheprovider", "-p", "tests.mutants.verdict", "--seed", str(seed)]
    with tempfile.TemporaryDirectory(ignore_cleanup_errors=True) as base:  # a failed test keeps its data
        completed = subprocess.run(
            [sys.executable, "-m", "pytest", *options, f"--basetemp={base}/data", *tests],
            cwd=tree,
            env=environment,
            capture_output=True,
            text=True,
            timeout=TESTS_SECONDS,
            check=False,
        )
    return completed, read_failures(failures)
