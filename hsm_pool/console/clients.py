"""Manages the console's connections to the pool, and the identity that they authenticate with."""

from __future__ import annotations

import json
import threading
from functools import lru_cache
from pathlib import Path
from typing import Final

import click

from hsm_pool.cli.common.input_files import read_token
from hsm_pool.client import command_lines
from hsm_pool.client.connection import (
    FILE,
    SUPERVISOR_LOCK,
    Connection,
    NoConnection,
    PoolStarting,
    is_locked,
    load_running,
)
from hsm_pool.client.pool import Pool
from hsm_pool.common.audit.audit_record import TOKEN_PREFIX
from hsm_pool.console.own_reads import ConsolePool, OwnReads
from hsm_pool.console.problems import NoPool, PoolStopped
from hsm_pool.data_directory.pool_files import is_pool
from hsm_pool.errors import PermissionDenied
from hsm_pool.limits import TOKEN_BYTES_MAX
from security_domain.encoding import decode_lenient

APPLICATION: Final = "application"
ADMINISTRATOR: Final = "administrator"


@lru_cache(maxsize=256)
def _options_of(*words: str) -> frozenset[str]:
    """Return the options of the mhsm command whose name starts ``words``."""
    from hsm_pool.cli.main import mhsm

    command: click.Command | None = mhsm
    for word in words:
        if isinstance(command, click.Group):
            command = command.get_command(click.Context(command), word)
    return frozenset(option for parameter in (command.params if command else ()) for option in parameter.opts)


def token_caller(token: str) -> str:
    """Return the identity that a bearer token has in the audit log, without verifying the token."""
    try:
        claims = json.loads(decode_lenient(token.split(".")[1]))
        return TOKEN_PREFIX + str(claims.get("oid", claims.get("appid"))).lower()
    except (ValueError, IndexError, AttributeError, RecursionError):
        return ""  # the pool rejects it


class Clients:
    """Creates and caches the console's gRPC clients. Thread-safe.

    The clients are recreated when the pool's ID, its endpoints or the token file change.

    All requests authenticate with ``token_file`` if it is given, or with the certificate named ``client``. If
    that is "", each request uses the default certificate of the equivalent mhsm command.
    """

    def __init__(self, data_directory: Path, client: str = "", token_file: Path | None = None) -> None:
        self.data_directory = data_directory
        self.token_file = token_file
        self.own_reads = OwnReads()
        self._client = client
        self._lock = threading.Lock()
        self._pools: dict[tuple[str, float | None], Pool] = {}
        self._replaced: list[Pool] = []
        """The previous clients. They stay open until the next change, because a request may be using one."""
        self._opened_for: object = None

    @property
    def identity(self) -> str:
        if self.token_file:
            return "bearer token"
        return f"client/{self._client}" if self._client else f"{APPLICATION} + {ADMINISTRATOR}"

    @property
    def is_administrator(self) -> bool:
        """Whether the console may use the administrator's certificate."""
        return not self.token_file and self._client in {"", ADMINISTRATOR}

    def require_administrator(self) -> None:
        """Raise PermissionDenied for another identity. This protects actions outside RBAC, such as a kill."""
        if not self.is_administrator:
            raise PermissionDenied(f"this action requires the console to run as client/{ADMINISTRATOR}")

    def principal(self, default: str) -> str:
        """Return the ID of the principal that the console's requests authenticate as.

        The ID is ``client/NAME``, where NAME is the value of the console's --as option, or ``default`` if
        that option was not given. If the console uses a bearer token, return a placeholder instead.
        """
        return (
            command_lines.Placeholder("OBJECT_ID") if self.token_file else f"client/{self._client or default}"
        )

    def read_token(self) -> str | None:
        return read_token(self.token_file, TOKEN_BYTES_MAX) if self.token_file else None

    def connection(self) -> Connection:
        """Read the pool's connection file. Raise NoConnection if the pool is not running."""
        directory = self.data_directory
        try:
            return load_running(directory)
        except PoolStarting:
            raise
        except NoConnection:
            if is_locked(directory / SUPERVISOR_LOCK):
                raise
            if is_pool(directory):
                raise PoolStopped(f"its data is in {directory}") from None
            if not (directory / FILE).exists():
                raise NoPool(f"{directory} has no pool") from None
            raise

    def pool(self, default: str, timeout_seconds: float | None = None) -> Pool:
        """Return a cached gRPC client, which the caller must not close.

        ``default`` names the client certificate to use if the console was started without --as. Pass the name
        that the equivalent mhsm command uses by default.
        """
        connection = self.connection()
        token_time = self.token_file.stat().st_mtime_ns if self.token_file else 0
        current = (connection.pool_id, [entry.endpoint for entry in connection.partitions], token_time)
        key = (self._client or default, timeout_seconds)
        with self._lock:
            if current != self._opened_for:
                self._replace()
                self._opened_for = current
            if key not in self._pools:
                token = self.read_token()
                caller = f"client/{key[0]}" if token is None else token_caller(token)
                self._pools[key] = ConsolePool(
                    connection, key[0], self.own_reads, caller, token=token, timeout_seconds=timeout_seconds
                )
            return self._pools[key]

    def connect_to(self, directory: Path) -> Pool:
        """Return a new client of another region or Managed HSM, which the caller must close."""
        client, unused_reads = self._client or ADMINISTRATOR, OwnReads()  # no page lists that pool's requests
        return ConsolePool(load_running(directory), client, unused_reads, "", token=self.read_token())

    def for_pool(self, line: str) -> str:
        """Make a command select the pool. The user pastes it into a shell with an unknown environment."""
        return command_lines.for_pool(line, self.data_directory)

    def command(self, *words: str) -> str:
        """Return a command line that selects the pool and, if it can, the console's identity."""
        line = self.for_pool(command_lines.join(words))
        option, value = ("--token-file", self.token_file) if self.token_file else ("--as", self._client)
        takes_it = value and words[0] == "mhsm" and option in _options_of(*words[1:4])
        return command_lines.with_option(line, option, value) if takes_it else line

    def close(self) -> None:
        with self._lock:
            for pool in (*self._replaced, *self._pools.values()):
                pool.close()
            self._replaced, self._pools = [], {}

    def _replace(self) -> None:
        for pool in self._replaced:
            pool.close()
        self._replaced, self._pools = list(self._pools.values()), {}
