"""The CPU time that commands and partitions need to start, compared with importing their libraries."""

from __future__ import annotations

import resource
import subprocess
import sys
from typing import Any

from benchmarks.bench_pool import BenchmarkPool
from benchmarks.processor_time import cpu_seconds
from benchmarks.summaries import summary

_LIBRARIES = {"help": "click, rich", "key_command": "grpc", "partition": "grpc, cryptography.x509"}
_MHSM = [sys.executable, "-m", "hsm_pool.cli"]


def _cpu_ms(command: list[str]) -> float:
    """Return the CPU time of a process, including its children."""
    before = resource.getrusage(resource.RUSAGE_CHILDREN)
    subprocess.run(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL, check=True)
    after = resource.getrusage(resource.RUSAGE_CHILDREN)
    return 1000 * (after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime)


def measure(pool: BenchmarkPool, repeats: int) -> dict[str, Any]:
    """Alternately time commands on a running pool and library imports; each ratio is from one round."""
    commands = {
        "help": [*_MHSM, "--help"],
        "key_command": [*_MHSM, "key", "list", "--json", "--data-dir", str(pool.directory)],
        "partition": [sys.executable, "-c", "import hsm_pool.partition.__main__"],
    }
    result: dict[str, Any] = {}
    for name, command in commands.items():
        libraries = [sys.executable, "-c", f"import {_LIBRARIES[name]}"]
        pairs = [(_cpu_ms(command), _cpu_ms(libraries)) for _ in range(repeats)]
        result[name] = {
            "cpu_ms": summary([own for own, _ in pairs]),
            "libraries": _LIBRARIES[name],
            "libraries_cpu_ms": summary([other for _, other in pairs]),
            "ratio": summary([own / other for own, other in pairs], 2),
            "above_libraries_ms": summary([own - other for own, other in pairs]),
        }
    process_ids = [entry.process_ids["partition"] for entry in pool.connection.partitions]
    result["partition_until_serving_cpu_ms"] = summary([1000 * cpu_seconds(one) for one in process_ids])
    return result
