"""Stores the JSON documents of Resource Manager and the directory in an SQLite database.

A resource's body can contain passwords, so each document is encrypted with AES-GCM and bound to its key.
Keys, kinds and aliases are stored in plaintext, and must not be secret.
"""

from __future__ import annotations

import hashlib
import hmac
import json
import os
import sqlite3
import threading
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager, nullcontext
from contextvars import ContextVar
from pathlib import Path
from typing import Any, Final

from cryptography.exceptions import InvalidTag
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from hsm_pool import limits
from hsm_pool.cloud.messages import ApiError
from security_domain.versions import other_version

FILE: Final = "documents.db"
_FORMAT: Final = 1
_NONCE_BYTES: Final = 12
_SCHEMA: Final = f"""
BEGIN;
CREATE TABLE documents (key TEXT PRIMARY KEY, kind TEXT NOT NULL, body BLOB NOT NULL);
CREATE INDEX documents_by_kind ON documents (kind, key);
CREATE TABLE aliases (
    key TEXT NOT NULL REFERENCES documents ON DELETE CASCADE, alias TEXT NOT NULL, PRIMARY KEY (key, alias)
);
CREATE INDEX aliases_by_alias ON aliases (alias);
CREATE TABLE baseline_documents AS SELECT * FROM documents;
CREATE TABLE baseline_aliases AS SELECT * FROM aliases;
CREATE TABLE last_reset AS SELECT '' AS id;
PRAGMA user_version = {_FORMAT};
COMMIT;
"""  # noqa: S608 - only a constant is inserted
_TOMBSTONE: Final = "tombstone"
"""The kind and key prefix of the empty document that records a deletion. It is outside the tree of paths."""
_KIND_WITH_TOMBSTONES: Final = "microsoft.managedidentity/userassignedidentities"
_READ_ONLY: Final[ContextVar[ApiError | None]] = ContextVar("read_only", default=None)
_LAST_RESET: Final[ContextVar[str | None]] = ContextVar("last_reset", default=None)

Document = dict[str, Any]


class DocumentStore:
    """Documents by key. A change is on disk when its method or transaction returns. Thread-safe.

    Keys are paths, such as ``ResourceId.key``, so that a subtree can be listed or deleted. Each method raises
    ApiError if the database cannot be read or written.

    The database file is created when it is first used. ``encryption_key`` has 256 bits.
    """

    def __init__(self, file: Path, encryption_key: bytes) -> None:
        self._file = file
        self._cipher = AESGCM(encryption_key)
        self._lock = threading.RLock()
        self._connection: sqlite3.Connection | None = None
        self._reads = 0
        self._table = "documents"
        self.make_room: Callable[[], bool] = lambda: False
        """Called in a transaction when the store is full. It returns whether it has deleted a document."""

    @contextmanager
    def transaction(self) -> Iterator[None]:
        """Make the enclosed calls atomic. Other threads wait, so the block must not send requests."""
        with self._database() as database:
            is_nested = database.in_transaction
            if not is_nested:
                database.execute("BEGIN IMMEDIATE")
            changes = database.total_changes
            with nullcontext() if is_nested else database:
                yield
                # A nested block is checked too, because the enclosing one may go on to change another store.
                if database.total_changes != changes and (error := _READ_ONLY.get()):
                    raise error
                if database.total_changes != changes and _LAST_RESET.get() not in {None, self.reset_id()}:
                    raise ApiError(409, "Conflict", "The pool was reset during the request.")

    def roll_back(self) -> None:
        """Discard the changes of this thread's outermost transaction. Call this last in its block."""
        with self._database() as database:
            database.rollback()

    @contextmanager
    def read_only(self, error: ApiError) -> Iterator[None]:
        """Raise ``error`` instead of committing a change that this thread makes in the block."""
        token = _READ_ONLY.set(error)
        try:
            yield
        finally:
            _READ_ONLY.reset(token)

    @contextmanager
    def until_reset(self, reset_id: str) -> Iterator[None]:
        """Reject this thread's changes in the block once :meth:`reset_id` has another value."""
        token = _LAST_RESET.set(reset_id)
        try:
            yield
        finally:
            _LAST_RESET.reset(token)

    @contextmanager
    def reading_baseline(self) -> Iterator[None]:
        """Make :meth:`get` and :meth:`below` read the baseline in the block. Other threads wait."""
        with self._lock:
            self._table = "baseline_documents"
            try:
                yield
            finally:
                self._table = "documents"

    def get(self, key: str) -> Document | None:
        return next(iter(self._select("WHERE key = ?", key)), None)

    def find(self, alias: str) -> list[Document]:
        return self._select("JOIN aliases USING (key) WHERE alias = ?", alias)

    def below(self, key: str, kind: str = "") -> list[Document]:
        """Return the documents below a key, in key order; only those of one kind if it is given."""
        if kind:
            return self._select("WHERE kind = ? AND key > ? AND key < ?", kind.lower(), *_range(key))
        return self._select("WHERE key > ? AND key < ?", *_range(key))

    def has_below(self, key: str, kind: str) -> bool:
        query = "SELECT 1 FROM documents WHERE kind = ? AND key > ? AND key < ? LIMIT 1"
        with self._database() as database:
            return database.execute(query, (kind.lower(), *_range(key))).fetchone() is not None

    def has_alias(self, alias: str) -> bool:
        """Return whether a document has an alias, now or in the baseline."""
        query = (
            "SELECT 1 FROM aliases WHERE alias = ? UNION ALL SELECT 1 FROM baseline_aliases WHERE alias = ?"
        )
        with self._database() as database:
            return database.execute(f"{query} LIMIT 1", (alias, alias)).fetchone() is not None

    def keys_by_age(self, key: str, kind: str) -> list[str]:
        """Return the keys of one kind below a key, the least recently written first."""
        query = "SELECT key FROM documents WHERE kind = ? AND key > ? AND key < ? ORDER BY rowid"
        with self._database() as database:
            return [child for (child,) in database.execute(query, (kind.lower(), *_range(key)))]

    def versions(self, key: str, kind: str) -> dict[str, bytes]:
        """Return the keys of one kind below a key, in order, each with a value that every write changes."""
        query = "SELECT key, substr(body, 1, ?) FROM documents WHERE kind = ? AND key > ? AND key < ?"
        with self._database() as database:
            return dict(database.execute(f"{query} ORDER BY key", (_NONCE_BYTES, kind.lower(), *_range(key))))

    def kinds(self) -> list[str]:
        with self._database() as database:
            return [kind for (kind,) in database.execute("SELECT DISTINCT kind FROM documents")]

    def put(self, key: str, kind: str, document: Mapping[str, Any], aliases: Iterable[str] = ()) -> None:
        """Create or replace a document, and replace its aliases."""
        plaintext, nonce = json.dumps(document).encode(), os.urandom(_NONCE_BYTES)
        body = nonce + self._cipher.encrypt(nonce, plaintext, key.encode())
        with self.transaction(), self._database() as database:
            database.execute("DELETE FROM documents WHERE key IN (?, ?)", (key, _TOMBSTONE + key))
            count = database.execute("SELECT count(*) FROM documents").fetchone()[0]
            if count >= limits.CLOUD_DOCUMENTS_MAX and not (self.make_room() or self._evict_tombstone()):
                message = f"At most {count} resources and directory objects can be stored. Delete some."
                raise ApiError(409, "QuotaExceeded", message)
            database.execute("INSERT INTO documents VALUES (?, ?, ?)", (key, kind.lower(), body))
            database.executemany(
                "INSERT INTO aliases VALUES (?, ?)", [(key, alias) for alias in set(aliases)]
            )

    def delete(self, key: str) -> None:
        """Delete a document, if it exists, and all documents below it."""
        subtree, bounds = "FROM documents WHERE key = ? OR key > ? AND key < ?", (key, *_range(key))
        with self.transaction(), self._database() as database:
            deleted = database.execute(f"SELECT key, kind {subtree}", bounds).fetchall()
            database.execute(f"DELETE {subtree}", bounds)
            for deleted_key, kind in deleted:
                if kind == _KIND_WITH_TOMBSTONES:
                    self.put(_TOMBSTONE + deleted_key, _TOMBSTONE, {})

    def was_deleted(self, key: str) -> bool:
        """Return whether a user-assigned identity had this key, and has not been created again.

        Tombstones are reset like other documents. A full store evicts the oldest to make room.
        """
        return self.get(_TOMBSTONE + key) is not None

    def set_baseline(self, *, empty: bool = False) -> None:
        """Make the current documents, or none, the state that :meth:`reset` restores."""
        with self.transaction(), self._database() as database:
            database.execute("DELETE FROM baseline_documents")
            database.execute("DELETE FROM baseline_aliases")
            if not empty:
                database.execute("INSERT INTO baseline_documents SELECT * FROM documents")
                database.execute("INSERT INTO baseline_aliases SELECT * FROM aliases")

    def extend_baseline(self, keys: Iterable[str], *, replace: bool) -> None:
        """Copy the documents that have these keys into the baseline, after emptying it if ``replace``."""
        with self.transaction(), self._database() as database:
            if replace:
                self.set_baseline(empty=True)
            for key in keys:
                for table in ("documents", "aliases"):
                    database.execute(f"DELETE FROM baseline_{table} WHERE key = ?", (key,))  # noqa: S608
                    copy = f"INSERT INTO baseline_{table} SELECT * FROM {table} WHERE key = ?"  # noqa: S608
                    database.execute(copy, (key,))

    def reset(self, reset_id: str) -> None:
        """Replace all documents with the baseline, unless the last reset had the same id."""
        with self.transaction(), self._database() as database:
            if database.execute("UPDATE last_reset SET id = ? WHERE id != ?", (reset_id, reset_id)).rowcount:
                database.execute("DELETE FROM documents")
                database.execute("INSERT INTO documents SELECT * FROM baseline_documents")
                database.execute("INSERT INTO aliases SELECT * FROM baseline_aliases")

    def forget_resets(self) -> None:
        """Remove the baseline and the id of the last reset, for a copy that another pool will use."""
        with self.transaction(), self._database() as database:
            self.set_baseline(empty=True)
            database.execute("UPDATE last_reset SET id = ''")

    def verify(self) -> None:
        """Raise ApiError unless the database is consistent, and every document can be decrypted."""
        if self._value("PRAGMA integrity_check") != "ok":
            raise self._failure("is damaged")
        self._select("")

    def reset_id(self) -> str:
        """Return the id of the last :meth:`reset`, or "" if there was none."""
        return str(self._value("SELECT id FROM last_reset"))

    def has_baseline(self) -> bool:
        """Return whether the baseline has any documents."""
        return bool(self._value("SELECT EXISTS (SELECT 1 FROM baseline_documents)"))

    def baseline_digest(self) -> str:
        """Return a hash of the baseline's encrypted documents."""
        digest = hashlib.sha256()
        with self._database() as database:
            for (body,) in database.execute("SELECT body FROM baseline_documents ORDER BY key"):
                digest.update(body)
        return digest.hexdigest()

    def is_empty(self) -> bool:
        """Return whether neither the store nor its baseline has any documents."""
        return not (self._value("SELECT EXISTS (SELECT 1 FROM documents)") or self.has_baseline())

    def read_count(self) -> int:
        """Return how many documents all threads have read so far."""
        return self._reads

    def close(self) -> None:
        with self._lock:
            if self._connection:
                self._connection.close()
                self._connection = None

    def _evict_tombstone(self) -> bool:
        query = "DELETE FROM documents WHERE rowid = (SELECT min(rowid) FROM documents WHERE kind = ?)"
        with self._database() as database:
            return database.execute(query, (_TOMBSTONE,)).rowcount > 0

    def _value(self, query: str) -> object:
        with self._database() as database:
            return database.execute(query).fetchone()[0]

    def _select(self, clause: str, *values: str) -> list[Document]:
        with self._database() as database:
            query = f"SELECT key, body FROM {self._table} {clause} ORDER BY key"  # noqa: S608 - constants
            rows = database.execute(query, values).fetchall()
            self._reads += len(rows)
        try:
            return [
                json.loads(self._cipher.decrypt(body[:_NONCE_BYTES], body[_NONCE_BYTES:], key.encode()))
                for key, body in rows
            ]
        except (InvalidTag, ValueError, TypeError):
            raise self._failure("is damaged, or belongs to another pool") from None

    @contextmanager
    def _database(self) -> Iterator[sqlite3.Connection]:
        with self._lock:
            try:
                self._connection = self._connection or self._open()
                yield self._connection
            except sqlite3.Error as error:
                raise self._failure(f"cannot be used: {error}") from None

    def _open(self) -> sqlite3.Connection:
        self._file.touch(0o600)
        database = sqlite3.connect(self._file, isolation_level=None, check_same_thread=False)
        try:
            # With a write-ahead log, the loss of that file would silently undo committed changes. A pool
            # of 1.2 can have one; the exclusive lock lets SQLite apply it without shared memory.
            for setting in (
                "locking_mode=EXCLUSIVE",
                "journal_mode=TRUNCATE",
                "synchronous=FULL",
                "foreign_keys=ON",
            ):
                database.execute(f"PRAGMA {setting}")
            version = database.execute("PRAGMA user_version").fetchone()[0]
            if version == 0:
                database.executescript(_SCHEMA)
            elif version != _FORMAT:
                raise self._failure(f"was {other_version(version, _FORMAT) or 'damaged'}")
        except BaseException:
            database.close()
            raise
        return database

    def _failure(self, problem: str) -> ApiError:
        return ApiError(500, "InternalServerError", f"{self._file} {problem}")


def encryption_key(principal_secret: bytes) -> bytes:
    return hmac.digest(principal_secret, b"document encryption", "sha256")


def expected_reset() -> str | None:
    """Return the argument of the ``until_reset`` block that this thread is in, if any."""
    return _LAST_RESET.get()


def _range(key: str) -> tuple[str, str]:
    """Return the exclusive bounds of the keys below ``key``. "0" is the character after "/"."""
    return f"{key}/", f"{key}0"
