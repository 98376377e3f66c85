"""mhsm chaos from the point of view of a user who tests their own program (G8)."""

from __future__ import annotations

import json
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support import forked_cli
from tests.support.running_pool import ROOT

pytestmark = pytest.mark.slow

SIGNS = """
import os
from hsm_pool.client.pool import Pool

with Pool.connect(os.environ["MHSM_DATA_DIR"]) as pool:
    name = f"of-program-{os.getpid()}"
    pool.create_key(name, key_type="EC", curve="P-256")
    pool.sign(f"keys/{name}", "ES256", bytes(32))
"""
FAILING = 'test -f "$MHSM_DATA_DIR/connection.json" && echo "I give up <b>" && exit 3'


def chaos(*arguments: str, cwd: Path) -> subprocess.CompletedProcess[str]:
    return subprocess.run(
        [sys.executable, "-m", "hsm_pool.cli", "chaos", *arguments],
        cwd=cwd,
        capture_output=True,
        text=True,
        timeout=280,
        check=False,
    )


@pytest.mark.sampled(count=10, others="full")
@pytest.mark.parametrize(
    ("arguments", "message"),
    [
        (("--workload", "kyes"), "unknown workload 'kyes'; must be one of keys, writes"),
        (("--faults", "kill-partition,none"), "unknown fault 'none'"),
        (("--time", "0"), "seconds must be greater than 0"),
        (("--rate", "nan"), "rate must be greater than 0"),
        (("--idle", "5"), "idle_seconds must be 0 or from 12 to 3600"),
        (("--workload", "program"), "must be given together"),
        (("--as", "development"), "need --program"),
        (("--no-isolate",), "need --program"),
        (("--program", "true", "--hosts"), "pass --no-isolate"),
        (("--name", "contoso", "--data-dir", "there"), "need a temporary pool"),
        (("--seed-file", "there/text", "--data-dir", "there"), "need a temporary pool"),
        (("--program", "true", "--isolate", "--hosts"), "need a pool with a gateway"),
        (("--list", "--name", "contoso"), "omit --list and --judge"),
        (("--faults", "429"), "the fault 429 needs --sweep"),
        (("--sweep",), "--sweep needs --program"),
        (("--sweep", "--program", "true", "--data-dir", "there"), "a sweep resets its pool"),
        (("--sweep", "--program", "true", "--time", "60"), "--sweep and --time cannot be combined"),
        (("--sweep", "--program", "true", "--faults", "kill-node"), "a sweep has no fault 'kill-node'"),
        (("--program", "true", "--request", "KeyList"), "--request needs --sweep"),
        (("--program", "true", "--jobs", "2"), "--jobs needs --sweep"),
        (("--service", "true"), "--service needs --program"),
        (("--service", "", "--program", "true"), "--service must not be empty"),
        (("--service", "true", "--program", "true", "--sweep"), "cannot be combined"),
        (("--service", "true", "--program", "true", "--data-dir", "there"), "cannot be combined"),
        (("--service", "true", "--program", "true", "--check", "true"), "--check needs --sweep"),
        (("--service", "true", "--program", "true", "--faults", "429"), "a service has no event '429'"),
        (("--service", "true", "--program", "true", "--accept", "stal"), "must name one of the events"),
        (("--sweep", "--program", "true", "--accept", "slow at KeyList"), "a fault of this sweep"),
        (("--program", "true", "--accept", "stall"), "--accept needs --sweep or --service"),
        (("--output", "there"), "there already exists"),
        (("--judge", "there/text"), "not a history"),
    ],
)
def test_invalid_arguments_are_rejected_before_anything_starts(
    arguments: tuple[str, ...], message: str, tmp_path: Path
) -> None:
    (tmp_path / "there").mkdir()
    (tmp_path / "there" / "text").write_text("text")
    done = forked_cli.run(("chaos", *arguments), tmp_path, fork=True)
    assert (done.returncode, message in done.stderr) == (2, True), done.stderr
    assert [path.name for path in tmp_path.iterdir()] == ["there"]


def test_list_shows_the_workloads_and_faults(tmp_path: Path) -> None:
    listed = json.loads(chaos("--list", "--json", cwd=tmp_path).stdout)
    assert {"keys", "writes"} <= listed["workloads"].keys()
    assert {"kill-partition", "power-cut"} <= listed["faults"].keys()
    manual = (ROOT / "docs/reference/chaos-faults.md").read_text()
    assert [name for name in listed["faults"] if f"`{name}`" not in manual] == []
    shown = forked_cli.run(("chaos", "--list"), tmp_path, fork=True).stdout
    assert all(name in shown for name in (*listed["workloads"], *listed["faults"]))


@pytest.mark.full
@pytest.mark.pool
@pytest.mark.slow
def test_a_program_that_fails_is_reported_as_text(tmp_path: Path) -> None:
    done = chaos(
        "--program", FAILING, "--faults", "none", "--time", "30", "--json", "--seed", "7", cwd=tmp_path
    )
    report = json.loads(done.stdout.splitlines()[-1])
    assert (done.returncode, report["verdict"], report["failed_programs"]) == (1, "invalid", 1), done.stderr
    page = (tmp_path / "chaos-7" / "report.html").read_text()
    assert "exit code 3\nI give up &lt;b&gt;" in page
    assert "<b>\n" not in page
    assert '<failure message="failed program: exit code 3' in (tmp_path / "chaos-7" / "junit.xml").read_text()
    assert json.loads((tmp_path / "chaos-7" / "report.json").read_text())["replay"] == report["replay"]


@pytest.mark.full
@pytest.mark.pool
@pytest.mark.slow
def test_a_program_that_retries_survives_faults(tmp_path: Path) -> None:
    """As docs/guides/testing/random-chaos.md describes; the pool's client retries automatically."""
    (tmp_path / "program.py").write_text(SIGNS)
    program = f"{sys.executable} program.py"
    faults = "kill-partition,pause-partition"
    done = chaos("--program", program, "--faults", faults, "--time", "20", "--json", cwd=tmp_path)
    report = json.loads(done.stdout.splitlines()[-1])
    assert (done.returncode, report["verdict"]) == (0, "valid"), done.stdout + done.stderr
    assert report["faults"] >= 1
    assert report["workloads"]["program"]["runs"] >= 1


@pytest.mark.pool
@pytest.mark.full
def test_an_interrupted_run_leaves_no_pool(tmp_path: Path) -> None:
    directory, temporary = tmp_path / "here", tmp_path / "temporary"
    directory.mkdir()
    temporary.mkdir()
    command = [sys.executable, "-u", "-m", "hsm_pool.cli", "chaos", "--time", "600"]
    with subprocess.Popen(
        command,
        cwd=directory,
        env={**os.environ, "TMPDIR": str(temporary)},
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    ) as run:
        assert run.stdout
        line = ""
        while "a new pool serves" not in line:
            line = run.stdout.readline()
            assert line
        run.send_signal(signal.SIGINT)
        output, errors = run.communicate(timeout=200)
    assert run.returncode == 130, output + errors
    assert "interrupted" in errors
    assert not list(directory.iterdir())
    assert not list(temporary.iterdir())
    processes = subprocess.run(["ps", "-eo", "args"], capture_output=True, text=True, check=True).stdout
    assert str(temporary) not in processes


def test_the_help_groups_the_options_by_mode(tmp_path: Path) -> None:
    shown = forked_cli.run(("chaos", "--help"), tmp_path, fork=True).stdout
    sections = {text.partition(":")[0]: text for text in shown.split("\nOptions for ")}
    assert "\n  --program " in sections["every mode"]
    assert "\n  --jobs " in sections["a sweep"]
    assert "\n  --rate " in sections["random chaos, the default mode"]
