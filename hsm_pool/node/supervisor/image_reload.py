"""Runs :mod:`hsm_pool.identity.key_set_reload` after a key set has changed, if a node has firmware images."""

from __future__ import annotations

import os
import subprocess
from pathlib import Path

from hsm_pool.common import logs
from hsm_pool.common.process import interpreter
from hsm_pool.node.process_control.processes import RunAs, minimal_environment, with_parent_death_signal
from hsm_pool.node.supervisor.preparation import PreparedPool
from hsm_pool.partition.firmware import locations

_log = logs.ProblemLogger()


class ImageReload:
    def __init__(self, pool: PreparedPool) -> None:
        self._pool = pool
        self._process: subprocess.Popen[bytes] | None = None

    def update(self, *, has_changed: bool) -> None:
        """Call this in every iteration of the supervisor's loop."""
        if self._process and self._process.poll() is None and has_changed:
            self._process.kill()
            self._process.wait()
        if not has_changed:
            return
        urls = []
        for partition in self._pool.partitions:
            state = Path(locations.settings_of(partition).directory, "active.json")
            if partition.tokens and partition.rest and os.path.lexists(state):
                urls += [f"grpc://{partition.tokens.endpoint}", f"https://{partition.rest.endpoint}"]
        if not urls:
            return
        ca_file = self._pool.directory / "pki/client-ca.crt"
        command = interpreter.module_command("hsm_pool.identity.key_set_reload", str(ca_file), *urls)
        run_as = RunAs(self._pool.users.token_issuer) if self._pool.users else None
        try:
            self._process = subprocess.Popen(
                with_parent_death_signal(command, run_as), env=minimal_environment(), cwd="/"
            )
        except OSError as error:
            _log.warning("cannot make the partitions read a changed key set", reason=error.strerror)
