"""Runs the mhsm command in a process forked from a server that has already imported it.

Imports are most of the cost of a short command, and the tests run many hundreds. The command still has its
own process, arguments, environment, streams and exit code. Transcripts and the tests of signals and of the
installed package start it from scratch.
"""

from __future__ import annotations

import multiprocessing
import os
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from pathlib import Path

_FROM_SCRATCH = frozenset({"up", "down", "chaos", "demo", "rehearse", "ceremony", "machines", "setup"})
"""Commands that start or stop other processes."""
_PRELOADED = (
    "attest_command",
    "audit_commands",
    "backup_commands",
    "certificate_commands",
    "crypto_commands",
    "env_commands",
    "failures",
    "key_commands",
    "main",
    "role_commands",
    "run_command",
    "running",
    "secret_commands",
    "security_domain_commands",
    "status_command",
    "vault_commands",
)
_PYTHONPATH = os.environ.get("PYTHONPATH")
_context = multiprocessing.get_context("forkserver")
_context.set_forkserver_preload(
    [__name__, "hsm_pool.client.pool", *(f"hsm_pool.cli.{name}" for name in _PRELOADED)]
)


def run(arguments: Sequence[str], cwd: Path | None, timeout: float) -> subprocess.CompletedProcess[str]:
    """Run the command like ``subprocess.run`` with captured text output."""
    command = [sys.executable, "-m", "hsm_pool.cli", *arguments]
    if arguments[0] in _FROM_SCRATCH or os.environ.get("PYTHONPATH") != _PYTHONPATH:
        return subprocess.run(command, capture_output=True, text=True, timeout=timeout, check=False, cwd=cwd)
    with tempfile.NamedTemporaryFile("r") as stdout, tempfile.NamedTemporaryFile("r") as stderr:
        given = (list(map(str, arguments)), cwd or Path.cwd(), dict(os.environ), stdout.name, stderr.name)
        process = _context.Process(target=_main, args=given)
        process.start()
        process.join(timeout)
        if process.exitcode is None:
            process.kill()
            raise subprocess.TimeoutExpired(command, timeout)
        return subprocess.CompletedProcess(command, process.exitcode, stdout.read(), stderr.read())


def _main(arguments: list[str], cwd: Path, environment: dict[str, str], stdout: str, stderr: str) -> None:
    from hsm_pool.cli.main import main

    os.chdir(cwd)
    os.environ.clear()
    os.environ.update(environment)
    for descriptor, path in ((1, stdout), (2, stderr)):
        os.dup2(os.open(path, os.O_WRONLY), descriptor)
    sys.argv = ["mhsm", *arguments]
    main()
