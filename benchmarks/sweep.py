"""The duration of a sweep, compared with the program's own runs and one start of a pool."""

from __future__ import annotations

import argparse
import json
import shlex
import subprocess
import sys
import tempfile
import time
from pathlib import Path

from hsm_pool.tools.harness.operator_command import mhsm
from hsm_pool.tools.harness.temporary_data import temporary_data_directory

_RATIO_MAX = 1.5
_REQUESTS = 5
_PROGRAM = """
from azure.identity import DefaultAzureCredential
from azure.keyvault.secrets import SecretClient

secrets = SecretClient("https://kv1.vault.azure.net", DefaultAzureCredential())
secrets.set_secret("user", "app")
secrets.set_secret("password", "example")
secrets.get_secret("user")
secrets.get_secret("password")
list(secrets.list_properties_of_secrets())
"""


def measure(directory: Path) -> dict[str, float]:
    seed = directory / "seed.yaml"
    seed.write_text("vaults: {kv1: {}}\n")
    with temporary_data_directory("mhsm-benchmark-") as pool:
        began = time.monotonic()
        mhsm("up", "--ignore-env", "--activate", "--testing", f"--seed-file={seed}", f"--data-dir={pool}")
        start_seconds = time.monotonic() - began
    command = [sys.executable, "-m", "hsm_pool.cli", "chaos", "--sweep", "--isolate", f"--seed-file={seed}"]
    command += ["--program", shlex.join([sys.executable, "-c", _PROGRAM]), f"--output={directory}/report"]
    began = time.monotonic()
    subprocess.run(command, stdout=sys.stderr, check=True)
    sweep_seconds = time.monotonic() - began
    report = json.loads((directory / "report/report.json").read_text())
    if report["requests"] != _REQUESTS:
        raise RuntimeError(f"the program sent {report['requests']} requests instead of {_REQUESTS}")
    return {
        "sweep_seconds": round(sweep_seconds, 2),
        "start_seconds": round(start_seconds, 2),
        "program_seconds": report["program_seconds"],
        "runs": report["runs"],
        "ratio": round((sweep_seconds - start_seconds) / report["program_seconds"], 2),
    }


def main() -> int:
    """Print the figures as JSON, and return 1 if the ratio exceeds its target."""
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--json", action="store_true", help="the default: progress goes to standard error")
    parser.parse_args()
    with tempfile.TemporaryDirectory() as directory:
        figures = measure(Path(directory))
    is_met = figures["ratio"] <= _RATIO_MAX
    print(json.dumps({**figures, "target": _RATIO_MAX, "within_target": is_met}))
    return int(not is_met)


if __name__ == "__main__":
    sys.exit(main())
