"""Opens and closes the Azurite server of each storage account.

A server reads its keys only when it opens, so each account has its own, with its own port and directory. All
servers share one process, because starting a process takes about a hundred times as long as opening a server.
"""

from __future__ import annotations

import shutil
import threading
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from hsm_pool.cloud.blobs import account_files, azurite
from hsm_pool.cloud.messages import ApiError
from hsm_pool.common.files.atomic_write import create_directories
from hsm_pool.data_directory.cloud_settings import LOOPBACK

_OPEN_ACCOUNTS_MAX: Final = 64
_LOG: Final = "azurite.log"


@dataclass(slots=True)
class Emulator:
    process: azurite.Process
    directory: Path
    accounts: str = field(repr=False)
    port: int
    requests: int = 0
    containers: set[str] = field(default_factory=set)
    """The containers that the server is known to have. Guarded by ``containers_lock``."""
    containers_lock: threading.Lock = field(default_factory=threading.Lock)

    def save(self) -> None:
        """Make the changes that Azurite has acknowledged durable, or raise ApiError."""
        self.process.call("save", self.directory, port=self.port)


class Emulators:
    """The Azurite servers of one pool. Thread-safe.

    Args:
        directory: Holds one directory of blobs for each data id.
        certificate: The file with the TLS certificate and key that Azurite presents.
        live_ids: Returns the data ids of all existing accounts. Other data is deleted when a server opens.
    """

    def __init__(self, directory: Path, certificate: Path, live_ids: Callable[[], Collection[str]]) -> None:
        self._directory = directory
        self._certificate = certificate
        self._live_ids = live_ids
        self._change_lock = threading.Lock()
        """Held while a server opens or closes. Requests to the open servers do not take it."""
        self._process: azurite.Process | None = None
        self._lock = threading.Lock()
        """Guards ``_open`` and the request counts. It is taken after ``_change_lock``."""
        self._open: dict[str, Emulator] = {}
        """By data id, the least recently used first."""

    @contextmanager
    def use(self, data_id: str, name: str, keys: Collection[str]) -> Iterator[Emulator]:
        """Yield an account's server, which is opened if necessary.

        Raises:
            ApiError: Azurite cannot be started, a file is damaged, or too many accounts are in use.
        """
        accounts = ":".join((name, *keys))
        emulator = self._acquire(data_id, accounts)
        if emulator is None:
            with self._change_lock:
                emulator = self._acquire(data_id, accounts) or self._open_server(data_id, accounts)
        try:
            yield emulator
        finally:
            with self._lock:
                emulator.requests -= 1

    def has_run(self, data_id: str) -> bool:
        """Return whether Azurite can have any state for an account."""
        return account_files.has_state(self._directory / data_id)

    def ports(self) -> list[int]:
        with self._lock:
            return [emulator.port for emulator in self._open.values()]

    def close(self) -> None:
        with self._change_lock:
            if self._process:
                self._process.stop()

    def _acquire(self, data_id: str, accounts: str) -> Emulator | None:
        with self._lock:
            emulator = self._open.get(data_id)
            if emulator is None or emulator.accounts != accounts or not emulator.process.is_running():
                return None
            self._open[data_id] = self._open.pop(data_id)
            emulator.requests += 1
            return emulator

    def _open_server(self, data_id: str, accounts: str) -> Emulator:
        if self._process is None or not self._process.is_running():
            with self._lock:
                self._open.clear()
            self._process = azurite.Process(self._directory.with_name(_LOG))
        self._make_room(data_id)
        directory = self._directory / data_id
        account_files.check(directory)
        create_directories(self._directory, 0o700)
        create_directories(directory)
        response = self._process.call(
            "open", directory, accounts=accounts, host=LOOPBACK, certificate=str(self._certificate)
        )
        with suppress(OSError):  # the server is open, so it must be listed even if the disk is full
            account_files.record(directory)
        emulator = Emulator(self._process, directory, accounts, response["port"], requests=1)
        with self._lock:
            self._open[data_id] = emulator
        return emulator

    def _make_room(self, data_id: str) -> None:
        """Close the servers of deleted accounts and of this account's old keys, or else an idle one."""
        live = self._live_ids()
        with self._lock:
            unused = [key for key in self._open if key == data_id or key not in live]
            if not unused and len(self._open) >= _OPEN_ACCOUNTS_MAX:
                idle = [key for key, emulator in self._open.items() if not emulator.requests]
                if not idle:
                    message = f"At most {_OPEN_ACCOUNTS_MAX} storage accounts can be in use at once."
                    raise ApiError(503, "ServerBusy", message)
                unused = [idle[0]]
            closing = [self._open.pop(key) for key in unused]
        for emulator in closing:
            emulator.process.call("close", emulator.directory)
        for directory in self._directory.glob("*"):
            if directory.name not in live:
                account_files.forget(directory)
                shutil.rmtree(directory, ignore_errors=True)
