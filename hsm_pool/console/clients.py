"""Manages the console's connections to the pool, and the identity that they authenticate with."""

from __future__ import annotations

import json
import shlex
import threading
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from hsm_pool.cli.common.input_files import read_token
from hsm_pool.client.connection import Connection, load_running
from hsm_pool.client.pool import Pool
from hsm_pool.common.audit.audit_record import TOKEN_PREFIX
from hsm_pool.console.own_reads import ConsolePool, OwnReads
from hsm_pool.errors import PermissionDenied
from hsm_pool.limits import TOKEN_BYTES_MAX
from security_domain.encoding import decode_lenient

APPLICATION: Final = "application"
ADMINISTRATOR: Final = "administrator"
_WITHOUT_CALLER: Final = frozenset({"kill", "status", "up"})
_WITHOUT_AS: Final = frozenset({"audit", "security-domain"})
"""Command groups that always use the administrator's certificate, unless they are given a token."""


class Operand(str):
    """An argument that names an object and is never an option, although it may start with a hyphen."""

    __slots__ = ()


def split_operands(words: Sequence[str]) -> tuple[list[str], list[str]]:
    """Separate the object names that start with a hyphen from the other arguments of a command.

    Return two lists. The first has the other arguments. The second has "--" followed by those names, so that
    they are not parsed as options. It is empty if there are no such names.
    """
    moved = [isinstance(word, Operand) and word.startswith("-") for word in words]
    start = [word for word, moves in zip(words, moved, strict=True) if not moves]
    end = [word for word, moves in zip(words, moved, strict=True) if moves]
    return start, ["--", *end] if end else []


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

    def __init__(
        self,
        data_directory: Path,
        client: str = "",
        token_file: Path | None = None,
        *,
        show_data_directory: bool = False,
    ) -> None:
        self.data_directory = data_directory
        self.token_file = token_file
        self.own_reads = OwnReads()
        self._client = client
        self._show_data_directory = show_data_directory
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
        that option was not given. If the console uses a bearer token, return the placeholder "OBJECT-ID"
        instead.
        """
        return "OBJECT-ID" if self.token_file else f"client/{self._client or default}"

    def read_token(self) -> str | None:
        return read_token(self.token_file, TOKEN_BYTES_MAX) if self.token_file else None

    def connection(self) -> Connection:
        """Read the pool's connection file. Raise NoConnection if the pool is not running."""
        return load_running(self.data_directory)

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

    def connect_to(self, region: Path) -> Pool:
        """Return a new client of the other region, which the caller must close."""
        return Pool.connect(region, self._client or ADMINISTRATOR, token=self.read_token())

    def options(self, words: Sequence[str], *, own_identity: bool = True) -> list[str]:
        """Return the options that select the pool and, with ``own_identity``, the identity of the console."""
        options = ["--data-dir", str(self.data_directory)] if self._show_data_directory else []
        if not own_identity or words[0] != "mhsm" or words[1] in _WITHOUT_CALLER:
            return options
        if self.token_file:
            return [*options, "--token-file", str(self.token_file)]
        return [*options, "--as", self._client] if self._client and words[1] not in _WITHOUT_AS else options

    def command(self, *words: str, own_identity: bool = True) -> str:
        """Return a command line for display, with the result of :meth:`options`."""
        start, end = split_operands(words)
        return shlex.join([*start, *self.options(words, own_identity=own_identity), *end])

    def close(self) -> None:
        with self._lock:
            for pool in (*self._replaced, *self._pools.values()):
                pool.close()
            self._replaced, self._pools = [], {}

    def _replace(self) -> None:
        for pool in self._replaced:
            pool.close()
        self._replaced, self._pools = list(self._pools.values()), {}
