"""Records the calls made to a pool under test and their results (a history), and reads them back.

``mhsm chaos --judge FILE`` checks a recorded history again.
"""

from __future__ import annotations

import json
import threading
import time
from collections.abc import Hashable
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, BinaryIO, Final

from hsm_pool.common.files.atomic_write import fsync_path
from hsm_pool.tools.chaos.checkers.linearizability import Operation
from hsm_pool.tools.chaos.checkers.models import SPECIFICATIONS
from security_domain.encoding import field_mismatch

__all__ = ["History", "InvalidHistory", "RecordedHistory", "load", "read"]

FORMAT_VERSION: Final = 1

_DEFAULT_MODEL: Final = "keys"
"""The reference model that applies to a history file whose header does not name one."""

OPERATIONS_MAX: Final = 200_000
"""Maximum number of operations in one history, both when it is recorded and when it is loaded."""

LINE_BYTES_MAX: Final = 1024
"""Maximum size of one operation's line in a history file. A typical line has about 200 bytes."""

HEADER_BYTES_MAX: Final = 1024 * 1024
"""Maximum size of a history file's header line, which may include the command line of a user's program."""

_FIELD_TYPES: Final[dict[str, tuple[type, ...]]] = {
    "process": (int,),
    "key": (str,),
    "invoked_at": (int,),
    "returned_at": (int, type(None)),
    "operation": (list,),
    "result": (list, type(None)),
}


class InvalidHistory(ValueError):
    """The file is not a valid history file (the record of a chaos run's calls and their results)."""


class History:
    """Records the calls that clients make during a chaos run, and their results. Thread-safe.

    A client thread calls :meth:`invoke` right before its call and then exactly one of :meth:`complete`,
    :meth:`discard` and :meth:`unknown`. A call that gets none of these has an unknown outcome.
    """

    def __init__(self, seed: int, replay_command: str, model: str = _DEFAULT_MODEL) -> None:
        """Start a history.

        Args:
            seed: The random seed for the workload and the faults.
            replay_command: The command line that repeats the run with this seed.
            model: The name of the reference model, a key of ``SPECIFICATIONS``.
        """
        self.seed = seed
        self.replay_command = replay_command
        self.model = model
        self._lock = threading.Lock()
        self._operations: dict[int, Operation] = {}
        self._ended: set[int] = set()
        self._tokens = 0

    def invoke(self, process: int, key: str, operation: Hashable) -> int:
        """Record that a call starts now, and return a token with which the caller reports its outcome."""
        with self._lock:
            if len(self._operations) >= OPERATIONS_MAX:
                raise ValueError(f"a history holds at most {OPERATIONS_MAX} operations")
            token = self._tokens
            self._tokens += 1
            # The interval may only be too wide: a start that is recorded late could hide or invent an order.
            self._operations[token] = Operation(process, key, time.monotonic_ns(), None, operation, None)
        return token

    def complete(self, token: int, result: Hashable) -> None:
        """Record a call's result. The current time is recorded as its return time."""
        returned_at = time.monotonic_ns()
        if result is None:
            raise ValueError("result must not be None; use unknown() for a call without a result")
        with self._lock:
            self._end(token)
            self._operations[token] = replace(self._operations[token], returned_at=returned_at, result=result)

    def discard(self, token: int) -> None:
        """Remove a call from the history because it failed without changing or revealing any state."""
        with self._lock:
            self._end(token)
            del self._operations[token]

    def unknown(self, token: int) -> None:
        """Record that a call's outcome is unknown. It may have taken effect, or may still do so later."""
        with self._lock:
            self._end(token)

    def _end(self, token: int) -> None:
        if token not in self._operations or token in self._ended:
            raise ValueError(f"no call in progress with token {token}")
        self._ended.add(token)

    def operations(self) -> list[Operation]:
        """Return the recorded operations, in order of invocation."""
        with self._lock:
            return list(self._operations.values())

    def dump(self, path: Path) -> None:
        """Write the history as JSON lines, after a header with the seed, replay command and model."""
        header = {
            "format_version": FORMAT_VERSION,
            "seed": self.seed,
            "replay_command": self.replay_command,
            "model": self.model,
        }
        with path.open("w", encoding="utf-8") as file:
            for line in (header, *map(_as_document, self.operations())):
                file.write(json.dumps(line) + "\n")
        fsync_path(path)
        fsync_path(path.parent)


@dataclass(frozen=True, slots=True)
class RecordedHistory:
    """The calls and results that a chaos run recorded, as read back from a history file."""

    seed: int
    replay_command: str
    operations: tuple[Operation, ...]
    model: str = _DEFAULT_MODEL


def _as_document(operation: Operation) -> dict[str, Any]:
    return {name: getattr(operation, name) for name in Operation.__slots__}


def load(path: Path) -> RecordedHistory:
    """Read a history that :meth:`History.dump` wrote.

    Raises:
        InvalidHistory: The file is not such a history.
        OSError: The file cannot be read.
    """
    with path.open("rb") as file:
        try:
            return read(file)
        except InvalidHistory as error:
            raise InvalidHistory(
                f"{path.name} is not a history file (expected a history-N.jsonl file "
                f"that a failed chaos run wrote): {error}"
            ) from None


def read(stream: BinaryIO) -> RecordedHistory:
    """Parse a history from a stream, stopping at the first invalid line.

    Raises:
        InvalidHistory: The history is malformed or exceeds a limit. The message gives the line number.
    """
    header = _object(stream.readline(HEADER_BYTES_MAX + 1), 1, HEADER_BYTES_MAX)
    if header.get("format_version") != FORMAT_VERSION:
        raise InvalidHistory(f"line 1: format_version must be {FORMAT_VERSION}")
    seed, replay_command = header.get("seed"), header.get("replay_command")
    if not isinstance(seed, int) or not isinstance(replay_command, str):
        raise InvalidHistory("line 1: seed must be an integer and replay_command a string")
    model = header.get("model", _DEFAULT_MODEL)
    if not isinstance(model, str) or model not in SPECIFICATIONS:
        raise InvalidHistory(f"line 1: model must be one of {', '.join(SPECIFICATIONS)}")
    operations: list[Operation] = []
    while line := stream.readline(LINE_BYTES_MAX + 1):
        if len(operations) == OPERATIONS_MAX:
            raise InvalidHistory(f"the history has more than {OPERATIONS_MAX} operations")
        number = len(operations) + 2
        fields = _object(line, number, LINE_BYTES_MAX)
        try:
            operations.append(_operation(fields, model))
        except ValueError as error:
            raise InvalidHistory(f"line {number}: {error}") from None
    return RecordedHistory(seed, replay_command, tuple(operations), model)


def _object(line: bytes, number: int, bytes_max: int) -> dict[str, Any]:
    if len(line) > bytes_max:
        raise InvalidHistory(f"line {number} has more than {bytes_max} bytes")
    try:
        value = json.loads(line)
    except RecursionError:
        raise InvalidHistory(f"line {number} is nested too deeply") from None
    except ValueError:
        value = None
    if not isinstance(value, dict):
        raise InvalidHistory(f"line {number} is not a JSON object")
    return value


def _operation(fields: dict[str, Any], model: str) -> Operation:
    if mismatch := field_mismatch(fields, _FIELD_TYPES):
        raise ValueError(mismatch)
    for name, types in _FIELD_TYPES.items():
        if not isinstance(fields[name], types):
            raise ValueError(f"{name} has the wrong type")
    # JSON has no tuples.
    operation, result = tuple(fields["operation"]), fields["result"]
    result = None if result is None else tuple(result)
    SPECIFICATIONS[model].validate(operation, result)
    return Operation(**{**fields, "operation": operation, "result": result})
