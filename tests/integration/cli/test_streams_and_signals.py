"""Commands with closed pipes, a full disk, an interrupt or invalid files (G8).

No pool is needed. Each command exits with a documented code and a message, never with a traceback.
"""

from __future__ import annotations

import contextlib
import json
import os
import signal
import subprocess
import sys
from pathlib import Path

import pytest

from tests.selection import full_only
from tests.support import forked_cli
from tests.support.running_pool import until

pytestmark = pytest.mark.slow

MHSM = [sys.executable, "-m", "hsm_pool.cli"]
FABRIC = [sys.executable, "-c", "from fabric_controller.cli import main; main()"]


def ended(command: str, cwd: Path) -> subprocess.CompletedProcess[str]:
    """Run a line of bash in which mhsm and mhsm-fabric are the commands."""
    functions = "".join(
        f'{name}() {{ {" ".join(repr(part) for part in argv)} "$@"; }}\n'
        for name, argv in (("mhsm", MHSM), ("fabric", FABRIC))
    )
    completed = subprocess.run(
        ["bash", "-o", "pipefail", "-c", functions + command],
        capture_output=True,
        text=True,
        timeout=120,
        check=False,
        cwd=cwd,
        stdin=subprocess.DEVNULL,
        env=os.environ | {"PYTHONUNBUFFERED": ""},
    )
    assert "Traceback" not in completed.stderr, completed.stderr
    return completed


def run_without_shell(command: str, cwd: Path) -> subprocess.CompletedProcess[str]:
    """Run a command that has no redirections. For mhsm, this saves the time of its imports."""
    program, *arguments = command.split()
    completed = forked_cli.run(arguments, cwd, fork=True) if program == "mhsm" else ended(command, cwd)
    assert "Traceback" not in completed.stderr, completed.stderr
    return completed


@pytest.mark.parametrize(
    "command",
    [
        "mhsm --help",
        "mhsm ceremony list",
        full_only("mhsm ceremony run activation --dry-run"),
        "fabric --help",
    ],
)
def test_broken_full_or_closed_standard_output_causes_no_traceback(command: str, tmp_path: Path) -> None:
    assert ended(f"{command} | true", tmp_path).returncode in (0, 1)
    full = ended(f"{command} >/dev/full", tmp_path)
    assert full.returncode == 1
    assert "No space left on device" in full.stderr
    closed = ended(f"{command} >&-", tmp_path)
    assert closed.returncode in (0, 1)
    assert ended(f"{command} >&- 2>&- <&-", tmp_path).returncode in (0, 1)


@pytest.mark.parametrize(
    ("command", "code", "next_steps"),
    [
        ("mhsm status --json --data-dir none", 5, ["mhsm up --data-dir none"]),
        ("mhsm ceremony verify --json none", 1, []),
        ("mhsm key show --json", 2, []),
        ("mhsm security-domain cancel --json", 2, []),
    ],
)
def test_with_json_an_error_is_one_object(
    command: str, code: int, next_steps: list[str], tmp_path: Path
) -> None:
    completed = run_without_shell(command, tmp_path)
    assert (completed.returncode, completed.stdout) == (code, "")
    error = json.loads(completed.stderr)["error"]
    assert (error["exit_code"], error["reason"], error["definite"]) == (code, "", True)
    assert error["message"]
    assert error["next"] == next_steps
    assert not [line for line in error["hints"] if line.startswith("mhsm ")]


def test_an_output_file_does_not_reuse_a_closed_standard_descriptor(tmp_path: Path) -> None:
    """Output for a closed standard output must not end up in a file that the command writes."""
    result = ended("mhsm officers create --output-dir o --count 1 >&- 2>&-", tmp_path)
    assert result.returncode == 0
    for path in (tmp_path / "o").glob("officer-*"):
        assert path.read_bytes().startswith(b"-----BEGIN")
        assert b" officers in " not in path.read_bytes()


@pytest.mark.parametrize(
    ("command", "message"),
    [
        ([*MHSM, "security-domain", "plan", "--required", "2", "--officer"], "mhsm: interrupted"),
        # A pipe is not accepted as the settings file, so the identity's files are the pipe here.
        ([*FABRIC, "drain", "1", "--settings", "fabric.json"], "mhsm-fabric: interrupted"),
    ],
)
def test_ctrl_c_during_a_command_exits_with_130(command: list[str], message: str, tmp_path: Path) -> None:
    """The command is interrupted while it blocks on reading a named pipe."""
    os.mkfifo(tmp_path / "pipe")
    files = dict.fromkeys(("certificate_file", "key_file", "ca_file"), str(tmp_path / "pipe"))
    settings = {
        "pool_id": "pool",
        "partitions": [{"index": 1, "enclave_endpoint": "127.0.0.1:9"}],
        "identity": files,
        "data_directory": str(tmp_path),
    }
    (tmp_path / "fabric.json").write_text(json.dumps(settings))
    command = command if "fabric.json" in command else [*command, str(tmp_path / "pipe")]
    process = subprocess.Popen(
        command, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True, cwd=tmp_path
    )

    def reads() -> int | None:
        try:
            return os.open(tmp_path / "pipe", os.O_WRONLY | os.O_NONBLOCK)
        except OSError:
            return None

    writer = until(reads, 60, "the command reads")
    stat = Path(f"/proc/{process.pid}/stat")
    until(lambda: stat.read_text().rpartition(")")[2].split()[0] == "S", 60, "the command blocks in read")

    def ended() -> bool:
        # Python handles a signal that arrives just before a read only when the read returns, which this one
        # never does. So the signal is sent again.
        process.send_signal(signal.SIGINT)
        with contextlib.suppress(subprocess.TimeoutExpired):
            process.wait(timeout=20)
        return process.poll() is not None

    until(ended, 60, "the end of the command")
    out, err = process.communicate(timeout=60)
    os.close(writer)
    assert (process.returncode, out, err.strip()) == (130, "", message)


@pytest.mark.parametrize("stdin", ["</dev/null", "<&-"])
def test_a_destructive_command_exits_with_2_if_it_cannot_be_confirmed(stdin: str, tmp_path: Path) -> None:
    """Nothing is sent before confirmation, so no pool is needed; the hint is the command with --yes."""
    refused = ended(f"mhsm key purge gone {stdin}", tmp_path)
    assert (refused.returncode, refused.stdout) == (2, "")
    assert "without a terminal use --yes; nothing was done" in refused.stderr
    assert "next: mhsm key purge gone --yes" in refused.stderr


def test_a_destructive_command_reads_its_confirmation_from_a_pipe(tmp_path: Path) -> None:
    another = ended("echo other | mhsm key purge gone", tmp_path)
    assert (another.returncode, another.stdout) == (1, "")
    assert "the name does not match; nothing was done" in another.stderr
    confirmed = ended("echo gone | mhsm key purge gone --data-dir nowhere", tmp_path)
    assert confirmed.returncode == 5, "it would have been destroyed, had there been a pool"


@pytest.mark.parametrize(
    ("command", "code"),
    [
        ("mhsm status --data-dir deep", 5),
        ("mhsm key list --data-dir deep", 5),
        ("mhsm up --data-dir loop", 1),
        ("mhsm up --data-dir other-format", 1),
        ("mhsm up --data-dir new --external-store junk", 1),
        ("mhsm key create x --type RSA --size -1", 2),
        ("mhsm key create x --type RSA --size 99999999999999999999", 2),
        ("mhsm security-domain plan --required 2 --officer junk", 1),
        ("mhsm security-domain plan --required 2 --officer /dev/zero", 1),
        ("mhsm ceremony run junk --dry-run", 2),
        ("mhsm ceremony run activation --dry-run --answers junk", 2),
        ("mhsm ceremony verify junk", 6),
        ("mhsm crypto decrypt --file junk --output o", 1),
        ("mhsm officers create --output-dir junk", 1),
        ("fabric status --settings junk", 1),
        ("fabric status --settings .", 2),
    ],
)
def test_invalid_files_and_values_give_the_documented_exit_code(
    command: str, code: int, tmp_path: Path
) -> None:
    (tmp_path / "junk").write_bytes(b"\xff\x00junk")
    (tmp_path / "deep").mkdir()
    (tmp_path / "deep" / "connection.json").write_text("[" * 100_000)
    (tmp_path / "other-format").mkdir()
    (tmp_path / "other-format" / "pool.json").write_text("{}")
    (tmp_path / "loop").symlink_to("loop")
    refused = run_without_shell(command, tmp_path)
    assert refused.returncode == code, refused.stderr
    assert refused.stdout == ""
    assert refused.stderr
