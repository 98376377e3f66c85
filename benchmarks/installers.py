"""Compares the starts of new pools after "uv tool install", which compiles no bytecode, and after pip."""

from __future__ import annotations

import argparse
import json
import os
import re
import subprocess
import sys
import tempfile
import time
from functools import partial
from pathlib import Path
from statistics import median
from typing import Any

from benchmarks.summaries import alternate
from hsm_pool.node.etcd.etcd_binary import find_etcd

_ROOT = Path(__file__).resolve().parents[1]
_RATIO_MAX = 1.1
_TIMEOUT_SECONDS = 900


def _run(*command: str | Path, **variables: str) -> None:
    ignored = ("PYTHON", "MHSM_", "UV_COMPILE_BYTECODE")
    inherited = {name: value for name, value in os.environ.items() if not name.startswith(ignored)}
    ended = subprocess.run(
        command,
        env=inherited | variables,
        cwd=_ROOT,
        capture_output=True,
        text=True,
        timeout=_TIMEOUT_SECONDS,
        check=False,
    )
    if ended.returncode:
        sys.exit(f"{command[0]} failed:\n{ended.stderr}")


def install(directory: Path) -> None:
    """Install the checkout with each installer, with the same Python and the same libraries."""
    print("installing with uv and pip", file=sys.stderr)
    _run(sys.executable, "-m", "hatchling", "build", "--target=wheel", "--directory", directory)
    (wheel,) = directory.glob("*.whl")
    pins = directory / "pins.txt"
    pins.write_text("\n".join(re.findall(r"(?m)^[\w.-]+==\S+", (_ROOT / "requirements/run.txt").read_text())))
    python = Path(sys.executable).resolve()
    _run(
        *(_ROOT / ".programs/uv/bin/uv", "tool", "install", "--python", python, "--constraints", pins, wheel),
        UV_TOOL_DIR=str(directory / "uv/tools"),
        UV_TOOL_BIN_DIR=str(directory / "uv/bin"),
    )
    _run(python, "-m", "venv", "--without-pip", directory / "pip")
    _run(sys.executable, "-m", "pip", "--python", directory / "pip", "install", "--constraint", pins, wheel)


def _start_seconds(installation: Path) -> float:
    mhsm = installation / "bin/mhsm"
    with tempfile.TemporaryDirectory(dir=installation.parent) as pool:
        etcd = find_etcd(None)
        began = time.monotonic()
        try:
            _run(mhsm, "up", "--activate", "--etcd", etcd, "--data-dir", pool)
            seconds = round(time.monotonic() - began, 2)
        finally:
            subprocess.run([mhsm, "down", "--data-dir", pool], capture_output=True, check=False)
    print(f"{installation.name}: {seconds} s", file=sys.stderr)
    return seconds


def measure(directory: Path, rounds: int) -> dict[str, Any]:
    after_uv = partial(_start_seconds, directory / "uv")
    after_pip = partial(_start_seconds, directory / "pip")
    starts = alternate(after_uv, after_pip, 1 + rounds)
    ratios = [uv / pip for uv, pip in starts]
    return {
        "uv_seconds": [uv for uv, _ in starts],
        "pip_seconds": [pip for _, pip in starts],
        "second_start_ratio": round(ratios[1], 3),
        "median_ratio_after_first_start": round(median(ratios[1:]), 3),
        "target": _RATIO_MAX,
    }


def main() -> int:
    """Exit with 1 if the median ratio exceeds the target."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument(
        "--rounds", type=int, choices=range(1, 101), default=5, metavar="N", help="Starts after the first."
    )
    parser.add_argument("--json", action="store_true", help="Print one JSON object.")
    arguments = parser.parse_args()
    with tempfile.TemporaryDirectory() as directory:
        install(Path(directory))
        result = measure(Path(directory), arguments.rounds)
    lines = (f"{name.replace('_', ' ')}: {value}" for name, value in result.items())
    print(json.dumps(result) if arguments.json else "\n".join(lines))
    return int(result["median_ratio_after_first_start"] > _RATIO_MAX)


if __name__ == "__main__":
    sys.exit(main())
