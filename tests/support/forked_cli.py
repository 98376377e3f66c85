"""Runs the mhsm command in a process forked from a server that has already imported it.

Imports are most of the cost of a short command, and the tests run many hundreds. The command still has its
own process, arguments, environment, streams and exit code. Transcripts and the tests of signals and of the
installed package start it from scratch. The child processes of an in-process pool are forked the same way.
"""

from __future__ import annotations

import gc
import importlib.util
import multiprocessing
import os
import subprocess
import sys
import tempfile
from collections.abc import Sequence
from multiprocessing.connection import Connection
from multiprocessing.process import BaseProcess
from pathlib import Path

_FROM_SCRATCH = frozenset({"chaos", "demo", "rehearse", "ceremony", "machines", "setup"})
"""Commands that run other commands or programs."""
_PRELOADED = (
    "hsm_pool.cli.access.role_commands",
    "hsm_pool.cli.audit.audit_commands",
    "hsm_pool.cli.backup.backup_commands",
    "hsm_pool.cli.certificates.certificate_commands",
    "hsm_pool.cli.common.failures",
    "hsm_pool.cli.common.runner",
    "hsm_pool.cli.keys.crypto_commands",
    "hsm_pool.cli.keys.key_commands",
    "hsm_pool.cli.main",
    "hsm_pool.cli.pool.programs.env_commands",
    "hsm_pool.cli.pool.pool_commands",
    "hsm_pool.cli.pool.programs.run_command",
    "hsm_pool.cli.pool.up.activation",
    "hsm_pool.cli.pool.status_command",
    "hsm_pool.cli.pool.up.up_report",
    "hsm_pool.cli.pool.up.up_command",
    "hsm_pool.cli.security_domain.attest_command",
    "hsm_pool.cli.security_domain.ceremony_commands",
    "hsm_pool.cli.security_domain.security_domain_commands",
    "hsm_pool.cli.vaults.secret_commands",
    "hsm_pool.cli.vaults.vault_commands",
    "hsm_pool.tools.development.development_officers",
    "hsm_pool.client.pool",
    "hsm_pool.cloud.process.server",
    "hsm_pool.node.provisioning.layout",
    "hsm_pool.partition.ceremony.child",
    "rich.status",
)
# The fork server ignores modules that it cannot import, and every command would silently become slow.
assert all(map(importlib.util.find_spec, _PRELOADED)), "a preloaded module does not exist"
_PYTHONPATH = os.environ.get("PYTHONPATH")
_context = multiprocessing.get_context("forkserver")
_context.set_forkserver_preload([__name__, *_PRELOADED])


def run(
    arguments: Sequence[str], cwd: Path | None, timeout: float = 150, *, fork: bool = False
) -> subprocess.CompletedProcess[str]:
    """Run the command like ``subprocess.run`` with captured text output.

    With ``fork``, a command that runs other commands is forked too.
    """
    command = [sys.executable, "-m", "hsm_pool.cli", *arguments]
    if (arguments[0] in _FROM_SCRATCH and not fork) or os.environ.get("PYTHONPATH") != _PYTHONPATH:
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

    gc.freeze()  # a collection would copy every page that is shared with the server
    os.chdir(cwd)
    os.environ.clear()
    os.environ.update(environment)
    for descriptor, path in ((1, stdout), (2, stderr)):
        os.dup2(os.open(path, os.O_WRONLY), descriptor)
    sys.argv = ["mhsm", *arguments]
    main()


def start_cloud_process(arguments: Sequence[str]) -> BaseProcess:
    """Start the equivalent of ``python -m hsm_pool.cloud.process.server``."""
    process = _context.Process(target=_cloud_main, args=(list(arguments), dict(os.environ)), daemon=True)
    process.start()
    return process


def _cloud_main(arguments: list[str], environment: dict[str, str]) -> None:
    from hsm_pool.cloud.process.server import main

    gc.freeze()
    os.environ.clear()
    os.environ.update(environment)
    sys.argv = ["issuer", *arguments]
    sys.exit(main())


def start_ceremony_child(stdin: Connection, stdout: Connection) -> BaseProcess:
    """Start the equivalent of ``python -m hsm_pool.partition.ceremony.child`` on two pipes."""
    process = _context.Process(target=_ceremony_main, args=(stdin, stdout), daemon=True)
    process.start()
    return process


def _ceremony_main(stdin: Connection, stdout: Connection) -> None:
    from hsm_pool.partition.ceremony.child import main

    gc.freeze()
    os.dup2(stdin.fileno(), sys.stdin.fileno())
    os.dup2(stdout.fileno(), sys.stdout.fileno())
    sys.exit(main())
