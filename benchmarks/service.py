"""The duration of the default events of mhsm chaos --service, and the longest time without progress."""

from __future__ import annotations

import argparse
import json
import re
import shlex
import subprocess
import sys
import tempfile
import time
from pathlib import Path

_SECONDS_MAX = 300
_SILENCE_SECONDS_MAX = 30
_GUIDE = Path(__file__).resolve().parent.parent / "docs/guides/testing/service-tests.md"


def measure(directory: Path) -> dict[str, float]:
    """Test the guide's example. It runs isolated, so its port need not be free."""
    example = re.findall(r"```python\n(.*?)```", _GUIDE.read_text(), re.DOTALL)[0]
    command = [
        sys.executable,
        "-u",
        "-m",
        "hsm_pool.cli",
        "chaos",
        "--isolate",
        f"--output={directory}/report",
    ]
    command += ["--service", shlex.join([sys.executable, "-c", example])]
    command += ["--program", "curl -sSf http://127.0.0.1:8080/hello"]
    began = time.monotonic()
    printed_at = began
    silence_seconds = 0.0
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as chaos:
        assert chaos.stdout
        for line in chaos.stdout:
            sys.stderr.write(line)
            silence_seconds = max(silence_seconds, time.monotonic() - printed_at)
            printed_at = time.monotonic()
    if chaos.returncode:
        raise RuntimeError(f"mhsm chaos exited with {chaos.returncode}")
    return {"seconds": round(time.monotonic() - began), "longest_silence_seconds": round(silence_seconds)}


def main() -> int:
    """Print the figures as JSON, and return 1 if one exceeds its target."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--json", action="store_true", help="the default: progress goes to standard error")
    parser.parse_args()
    with tempfile.TemporaryDirectory() as directory:
        figures = measure(Path(directory))
    is_met = figures["seconds"] <= _SECONDS_MAX and figures["longest_silence_seconds"] <= _SILENCE_SECONDS_MAX
    print(json.dumps({**figures, "target_seconds": _SECONDS_MAX, "within_target": is_met}))
    return int(not is_met)


if __name__ == "__main__":
    sys.exit(main())
