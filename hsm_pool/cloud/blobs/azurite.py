"""Finds, installs and runs Azurite, Microsoft's emulator of Azure Storage.

Azurite reads its accounts and keys only when it starts, so each account gets its own process and directory.
"""

from __future__ import annotations

import os
import queue
import re
import shutil
import subprocess
import threading
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from hsm_pool import limits
from hsm_pool.cloud.messages import ApiError
from hsm_pool.cloud.settings import LOOPBACK

VERSION: Final = "3.37.0"
_PROGRAM: Final = "node_modules/azurite/dist/src/blob/main.js"
_CHECKOUT: Final = Path(__file__).resolve().parents[3] / ".azurite"
_LAUNCHER: Final = 'process.env.AZURITE_ACCOUNTS = fs.readFileSync(0, "utf8"); require(process.argv[1])'
"""Passes the keys on standard input, so that they are not in the process's arguments or environment."""
_OPTIONS: Final = ("--blobPort", "0", "--disableTelemetry", "--skipApiVersionCheck", "--silent")
_LISTENING: Final = re.compile(rb"listens on https://127\.0\.0\.1:([0-9]{1,5})")
_LOG: Final = "azurite.log"


def user_directory() -> Path:
    """Return the directory into which ``mhsm setup --azurite`` installs."""
    data_home = Path(os.environ.get("XDG_DATA_HOME", ""))
    base = data_home if data_home.is_absolute() else Path.home() / ".local" / "share"
    return base / "mhsm" / f"azurite-{VERSION}"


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
    staged.mkdir(parents=True, exist_ok=True)
    try:
        options = ["--no-fund", "--no-audit", "--ignore-scripts", "--loglevel=error", f"--prefix={staged}"]
        command = ["npm", "install", *options, f"azurite@{VERSION}"]
        subprocess.run(command, check=True, stdout=subprocess.DEVNULL, timeout=limits.AZURITE_INSTALL_SECONDS)
        shutil.rmtree(directory, ignore_errors=True)
        staged.rename(directory)
    finally:
        shutil.rmtree(staged, ignore_errors=True)
    return directory / _PROGRAM


@dataclass(slots=True)
class Emulator:
    process: subprocess.Popen[bytes]
    accounts: str = field(repr=False)
    port: int = 0
    requests: int = 0
    containers: set[str] = field(default_factory=set)
    """The containers that the process is known to have. Guarded by ``containers_lock``."""
    containers_lock: threading.Lock = field(default_factory=threading.Lock)

    def stop(self) -> None:
        self.process.terminate()  # Azurite then saves its index
        with suppress(subprocess.TimeoutExpired):
            self.process.wait(limits.AZURITE_STOP_SECONDS)
        self.process.kill()
        self.process.wait()


class Emulators:
    """The Azurite processes of one pool. Thread-safe.

    Args:
        directory: Holds one directory of blobs for each data id.
        certificate: The file with the TLS certificate and key that Azurite presents.
        live_ids: Returns the data ids of all existing accounts. Other data is deleted when a process starts.
    """

    def __init__(self, directory: Path, certificate: Path, live_ids: Callable[[], Collection[str]]) -> None:
        self._directory = directory
        self._certificate = certificate
        self._live_ids = live_ids
        self._lock = threading.Lock()
        self._running: dict[str, Emulator] = {}
        """By data id, the least recently used first."""

    @contextmanager
    def use(self, data_id: str, name: str, keys: Collection[str]) -> Iterator[Emulator]:
        """Yield an account's process, which is started if necessary.

        Raises:
            ApiError: Azurite is not installed or does not start, or too many accounts are in use.
        """
        accounts = ":".join((name, *keys))
        with self._lock:
            running = self._running.pop(data_id, None)
            if running and (running.accounts != accounts or running.process.poll() is not None):
                running.stop()
                running = None
            running = self._running[data_id] = running or self._start(data_id, accounts)
            running.requests += 1
        try:
            yield running
        finally:
            with self._lock:
                running.requests -= 1

    def has_run(self, data_id: str) -> bool:
        """Return whether Azurite can have any state for an account."""
        return (self._directory / data_id / _LOG).exists()

    def ports(self) -> list[int]:
        """Return the ports of the processes, without waiting for one that is starting."""
        return [running.port for running in self._running.copy().values()]

    def close(self) -> None:
        """Stop all processes."""
        with self._lock:
            while self._running:
                self._running.popitem()[1].stop()

    def _make_room(self) -> None:
        live = self._live_ids()
        for data_id in [key for key in self._running if key not in live]:
            self._running.pop(data_id).stop()
        for directory in self._directory.glob("*"):
            if directory.name not in live:
                shutil.rmtree(directory, ignore_errors=True)
        if len(self._running) >= limits.AZURITE_PROCESSES_MAX:
            idle = next((key for key, instance in self._running.items() if not instance.requests), None)
            if idle is None:
                message = f"At most {limits.AZURITE_PROCESSES_MAX} storage accounts can be in use at once."
                raise ApiError(503, "ServerBusy", message)
            self._running.pop(idle).stop()

    def _start(self, data_id: str, accounts: str) -> Emulator:
        program, node = find(), shutil.which("node")
        if program is None or node is None:
            # Not a 5xx status, which clients would retry for a minute before they show the message.
            advice = "run mhsm setup --azurite" if node else "put node on the PATH of mhsm up"
            raise ApiError(400, "AzuriteNotInstalled", f"Blobs require Node.js and Azurite: {advice}.")
        self._make_room()
        directory = self._directory / data_id
        self._directory.mkdir(mode=0o700, exist_ok=True)
        directory.mkdir(exist_ok=True)
        command = ["setpriv", "--pdeathsig", "KILL", "--", node, "-e", _LAUNCHER, "--", str(program)]
        command += ["--blobHost", LOOPBACK, *_OPTIONS, "--location", str(directory)]
        command += ["--cert", str(self._certificate), "--key", str(self._certificate)]
        events: queue.SimpleQueue[Emulator | None] = queue.SimpleQueue()
        threading.Thread(target=_run, args=(command, directory, accounts, events), daemon=True).start()
        running = events.get()
        with suppress(queue.Empty):
            if running and events.get(timeout=limits.AZURITE_START_SECONDS):
                return running
        if running:
            running.stop()
        raise ApiError(500, "InternalError", f"Azurite did not start. See {directory / _LOG}.")


def _run(
    command: list[str], directory: Path, accounts: str, events: queue.SimpleQueue[Emulator | None]
) -> None:
    """Run a process, and report when it has started, when it listens, and (with None) when it has ended.

    The kernel kills the process when this thread ends, so it cannot outlive the cloud process.
    """
    pipe = subprocess.PIPE
    try:
        with (
            (directory / _LOG).open("wb") as log,
            subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=log, cwd=directory) as process,
        ):
            assert process.stdin
            assert process.stdout
            events.put(running := Emulator(process, accounts))
            with suppress(BrokenPipeError), process.stdin:
                process.stdin.write(accounts.encode())
            for line in process.stdout:
                if not running.port and (match := _LISTENING.search(line)):
                    running.port = int(match[1])
                    events.put(running)
    finally:
        events.put(None)
