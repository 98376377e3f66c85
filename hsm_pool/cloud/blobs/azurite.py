"""Finds, installs and runs Azurite, Microsoft's emulator of Azure Storage."""

from __future__ import annotations

import json
import os
import queue
import shutil
import subprocess
import threading
from contextlib import suppress
from pathlib import Path
from typing import Any, Final

from hsm_pool import limits
from hsm_pool.client import user_directories
from hsm_pool.cloud.messages import ApiError
from hsm_pool.common.files.atomic_write import create_directories, publish

VERSION: Final = "3.37.0"
_PROGRAM: Final = "node_modules/azurite/dist/src/blob/main.js"
_CHECKOUT: Final = Path(__file__).resolve().parents[3] / ".azurite"
_HOST_SCRIPT: Final = Path(__file__).with_name("azurite_host.cjs")


def user_directory() -> Path:
    """Return the directory into which ``mhsm setup --azurite`` installs."""
    return user_directories.data() / f"azurite-{VERSION}"


def find() -> Path | None:
    """Return Azurite's program in the source checkout or the user's directory, or None."""
    # Path.is_file raises if the pool's processes run as users that cannot enter the home directory.
    return next(filter(os.path.isfile, (place / _PROGRAM for place in (_CHECKOUT, user_directory()))), None)


def install() -> Path:
    """Install Azurite for the current user with npm, and return its program.

    Raises:
        OSError: The directory cannot be written.
        subprocess.SubprocessError: npm failed or timed out.
    """
    directory = user_directory()
    staged = directory.with_name(f".{directory.name}.new-{os.getpid()}")
    create_directories(staged)
    try:
        options = ["--no-fund", "--no-audit", "--ignore-scripts", "--loglevel=error", f"--prefix={staged}"]
        command = ["npm", "install", *options, f"azurite@{VERSION}"]
        subprocess.run(command, check=True, stdout=subprocess.DEVNULL, timeout=limits.AZURITE_INSTALL_SECONDS)
        shutil.rmtree(directory, ignore_errors=True)
        publish(staged, directory)
    finally:
        shutil.rmtree(staged, ignore_errors=True)
    return directory / _PROGRAM


class Process:
    """A Node.js process that runs the commands of ``azurite_host.cjs``, one at a time. Thread-safe.

    Raises:
        ApiError: Azurite is not installed or does not start.
    """

    def __init__(self, log: Path) -> None:
        program = find()
        node = shutil.which("node")
        if program is None or node is None:
            # Not a 5xx status, which clients would retry for a minute before they show the message.
            advice = "run mhsm setup --azurite" if node else "put node on the PATH of mhsm up"
            raise ApiError(400, "AzuriteNotInstalled", f"Blobs require Node.js and Azurite: {advice}.")
        self._log = log
        self._lock = threading.Lock()
        self._child: subprocess.Popen[bytes] | None = None
        self._responses: queue.SimpleQueue[bytes] = queue.SimpleQueue()
        """The lines of standard output, and then an empty one."""
        # The kernel sends no signal if this process is killed before setpriv has requested one. The script
        # then exits at the end of its input.
        command = ["setpriv", "--pdeathsig", "KILL", "--", node, str(_HOST_SCRIPT), str(program.parents[1])]
        threading.Thread(target=self._run, args=(command,), name="azurite", daemon=True).start()
        self._receive("start")

    def is_running(self) -> bool:
        return self._child is not None and self._child.poll() is None

    def call(self, name: str, directory: Path, **arguments: object) -> dict[str, Any]:
        """Run a command for the account in ``directory``. Return its response, or raise ApiError."""
        line = json.dumps({"name": name, "directory": str(directory), **arguments})
        with self._lock:
            assert self._child
            assert self._child.stdin
            with suppress(OSError, ValueError):  # the process has ended, which _receive reports
                self._child.stdin.write(f"{line}\n".encode())
                self._child.stdin.flush()
            return self._receive(f"{name} the account")

    def stop(self) -> None:
        """Kill the process. Every acknowledged change has been saved."""
        if self._child:
            self._child.kill()
            self._child.wait()

    def _receive(self, action: str) -> dict[str, Any]:
        error = ApiError(500, "InternalError", f"Azurite did not {action}. See {self._log}.")
        try:
            response: dict[str, Any] = json.loads(self._responses.get(timeout=limits.AZURITE_START_SECONDS))
        except (queue.Empty, ValueError):
            self.stop()  # a late response would be taken for that of the next command
            self._responses.put(b"")  # later commands fail without waiting
            raise error from None
        if response.get("failed"):
            raise error
        return response

    def _run(self, command: list[str]) -> None:
        """The kernel kills the process when this thread ends, so it cannot outlive the cloud process."""
        pipe = subprocess.PIPE
        try:
            with (
                suppress(BrokenPipeError),  # from closing the input of a process that has ended
                self._log.open("wb") as log,
                subprocess.Popen(
                    command, stdin=pipe, stdout=pipe, stderr=log, cwd=self._log.parent
                ) as self._child,
            ):
                assert self._child.stdout
                for line in self._child.stdout:
                    self._responses.put(line)
        finally:
            self._responses.put(b"")
