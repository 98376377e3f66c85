"""The supervisor's view of the fabric controller, which may run inside a bubblewrap sandbox."""

from __future__ import annotations

import signal
import time

from hsm_pool.node.process_control.processes import Child
from hsm_pool.node.process_control.sandbox import await_sandbox
from hsm_pool.partition.sandbox.confinement import HeldFiles
from hsm_pool.partition.sandbox.landlock import RESOLVER_FILES

_DELAY_SECONDS_MAX = 5.0


class ControllerProcess:
    """``not_sandboxed`` explains why the controller has no sandbox, and is "" if it has one."""

    def __init__(self, child: Child, not_sandboxed: str, *, resolves_names: bool) -> None:
        self.child = child
        self.not_sandboxed = not_sandboxed
        self.process_id: int | None = None
        """The id of the controller itself. That of ``child`` may be bubblewrap's."""
        self._resolves_names = resolves_names
        self._resolver_files = HeldFiles(())

    def start(self) -> None:
        if self._resolves_names:
            self._resolver_files = HeldFiles(RESOLVER_FILES)
        self.child.start()
        if process := self.child.process:
            self.process_id = await_sandbox(process.stdout.fileno()) if process.stdout else process.pid

    def note_exit(self) -> None:
        self.process_id = None

    def delay(self) -> None:
        """Postpone the first start until SIGUSR1 or a timeout."""

        def make_due(*_: object) -> None:
            if not self.child.started_at:
                self.child.start_at = time.monotonic()

        self.child.start_at = time.monotonic() + _DELAY_SECONDS_MAX
        signal.signal(signal.SIGUSR1, make_due)  # the signal also wakes the supervisor's loop

    def renew_sandbox(self) -> None:
        """Restart the controller if its sandbox has an outdated hosts file. It resumes its work."""
        if self.child.process and self._resolver_files.replaced():
            self.child.process.terminate()
