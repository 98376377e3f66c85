"""The main scenario as ``mhsm demo`` runs it, and its documented output."""

from __future__ import annotations

import json
import re
import shutil
import subprocess
import sys

import pytest

from hsm_pool import __version__
from hsm_pool.client.pool import Pool
from hsm_pool.tools.demo import __main__ as demo
from hsm_pool.tools.harness.attended_pool import AttendedPool
from tests.support import tutorials
from tests.support.running_pool import ROOT

pytestmark = [pytest.mark.pool, pytest.mark.slow, pytest.mark.full, pytest.mark.timeout(300)]


def test_the_demo_succeeds_and_its_output_matches_the_docs() -> None:
    """G1, G3, G4: nothing acknowledged is lost over a patch, a kill, an unlock and a recovery."""
    completed = subprocess.run(
        [sys.executable, "-m", "hsm_pool.cli", "demo", "--seed", "7", "--seconds", "1"],
        capture_output=True,
        text=True,
        timeout=280,
        check=False,
    )
    assert completed.returncode == 0, completed.stderr
    *progress, last = completed.stdout.strip().splitlines()
    summary = json.loads(last)
    assert summary["ok"] is True
    assert summary["acknowledged_writes_lost"] == 0
    assert summary["operations_acknowledged"] > 10
    patched = re.findall(r"([\d.]+) s\] patched partition (\d)", completed.stdout)
    assert sorted(index for _, index in patched) == ["0", "1", "2"]
    # The confirmation of each image separates the lines, unless they are printed at the end.
    assert float(patched[-1][0]) - float(patched[0][0]) > 2
    shown = re.search(
        r"<!-- demo -->\n```\n(.*?)\n```",
        (ROOT / "docs/guides/testing/demo.md").read_text(),
        re.DOTALL,
    )
    assert shown
    *documented_progress, documented_last = shown[1].replace("VERSION", __version__).splitlines()
    assert set(json.loads(documented_last)) == set(summary)

    def outline(lines: list[str]) -> str:
        """The lines without the numbers that differ from run to run."""
        return "\n".join(re.sub(r" *\d[\d.]*", "#", line) for line in lines)

    assert tutorials.matches(outline(documented_progress), outline(progress)), completed.stdout


def failed_demo(monkeypatch, capsys):
    """Run the demo in this process, and return its summary and output."""
    monkeypatch.setattr("sys.argv", ["demo", "--seed", "7", "--seconds", "0"])
    assert demo.main() == 1
    output = capsys.readouterr()
    *_, stopped, last = output.out.splitlines()
    assert "no process is left" in stopped
    summary = json.loads(last)
    assert summary["ok"] is False
    return summary, output


def test_the_demo_fails_if_the_patch_does(tmp_path, monkeypatch, capsys):
    for package in ("hsm_pool", "security_domain", "proto/gen/mhsm"):
        shutil.copytree(ROOT / package, tmp_path / package, ignore=shutil.ignore_patterns("__pycache__"))
    (tmp_path / "hsm_pool/partition/__main__.py").write_text("raise SystemExit(1)\n")
    run = AttendedPool.mhsm

    def release_bad_image(pool, *arguments):
        if arguments[:2] == ("firmware", "release"):
            arguments += ("--sources", str(tmp_path))
        return run(pool, *arguments)

    monkeypatch.setattr(AttendedPool, "mhsm", release_bad_image)
    _, output = failed_demo(monkeypatch, capsys)
    assert re.search(r"demo: mhsm fabric patch: .*halted", output.err), output.err


@pytest.mark.soak  # a mutant, which only the demo's last step finds
def test_the_demo_fails_if_the_recovery_loses_a_key(monkeypatch, capsys):
    restore = AttendedPool.restore

    def restore_all_but_one(pool, backup):
        restore(pool, backup)
        with Pool.connect(pool.directory) as client:
            name = next(key.name for key in client.list_keys() if key.name.startswith("keys/load-"))
            client.delete_key(name.partition("/versions/")[0])

    monkeypatch.setattr(AttendedPool, "restore", restore_all_but_one)
    summary, output = failed_demo(monkeypatch, capsys)
    assert summary.get("acknowledged_writes_lost") == 1, output
