"""Structured logging: each event is redacted and then written as one line of JSON.

Redaction helps keep keys secret (guarantee G3). It is a second line of defense, because the code is not meant
to log secrets at all. To limit the damage of a mistake, a field's value is written only if it has a simple
type and the field's name does not suggest a secret.
"""

from __future__ import annotations

import json
import logging
import re
import sys
import traceback
from collections.abc import Mapping
from contextlib import suppress
from pathlib import PurePath
from types import FrameType
from typing import Any, Final, TextIO, cast

from hsm_pool.common import timestamps

REDACTED: Final = "[redacted]"
_TEXT_LENGTH_MAX = 2_000
_DEPTH_MAX = 4
_ITEMS_MAX = 64

_FORBIDDEN_WORDS: Final = frozenset(
    {
        *("authorization", "ciphertext", "digest", "kek", "material", "nonce", "passphrase", "password"),
        *("plaintext", "private", "secret", "secrets", "seed", "share", "shares", "signature", "token"),
    }
)
"""A field is redacted when one of the words of its name is among these."""
_FORBIDDEN_NAMES: Final = frozenset({"key", "keys", "key_name", "key_id", "root"})
"""Field names that are redacted only on an exact match, so that key_count, for example, is kept."""
_SECRET_TEXT = re.compile(r"PRIVATE KEY|bearer\s+\S|eyJ(?:[\w-]{8,128}+\.|[\w-]{128})", re.IGNORECASE)
"""Private keys in PEM (RFC 7468), bearer tokens (RFC 6750), JWTs (RFC 7519).

The JWT pattern is bounded so that a search takes linear time.
"""


def redact(_logger: object, _method: str, event: Mapping[str, Any]) -> dict[str, Any]:
    """Redact sensitive fields and values from an event. This is a structlog processor."""
    return _clean_fields(event, 0)


def _clean_fields(fields: Mapping[str, Any], depth: int) -> dict[str, Any]:
    return {name: REDACTED if _forbidden(name) else _clean(value, depth) for name, value in fields.items()}


def _forbidden(name: str) -> bool:
    lowered = name.lower()
    return lowered in _FORBIDDEN_NAMES or not _FORBIDDEN_WORDS.isdisjoint(re.split(r"[^a-z0-9]+", lowered))


def _clean(value: Any, depth: int) -> Any:
    if value is None or isinstance(value, bool | int | float):
        return value
    if isinstance(value, str | PurePath):
        text = str(value)
        return REDACTED if _SECRET_TEXT.search(text) else text[:_TEXT_LENGTH_MAX]
    if depth < _DEPTH_MAX and isinstance(value, Mapping):
        return _clean_fields({str(name): value[name] for name in list(value)[:_ITEMS_MAX]}, depth + 1)
    if depth < _DEPTH_MAX and isinstance(value, list | tuple):
        return [_clean(entry, depth + 1) for entry in value[:_ITEMS_MAX]]
    # For bytes, exceptions, secrets and any other object, log only the type name.
    return f"[{type(value).__name__}]"


def error_fields(error: BaseException) -> dict[str, str]:
    """Return the log fields that locate an exception. Its message is omitted, because it may quote a secret.

    ``place`` is the line that raised it. If that is in a library, ``called_from`` is our last line before it.
    """
    frames = list(traceback.walk_tb(error.__traceback__))
    own = [entry for entry in frames if str(entry[0].f_globals.get("__package__")).startswith("hsm_pool")]
    fields = {"kind": type(error).__name__, "place": _last_place(frames)}
    return fields | {"called_from": _last_place(own)} if own and own[-1] != frames[-1] else fields


def _last_place(frames: list[tuple[FrameType, int]]) -> str:
    return f"{frames[-1][0].f_code.co_filename}:{frames[-1][1]}" if frames else ""


class _Lossy:
    """A stream that ignores write errors, so that a full disk does not crash a process that logs."""

    def __init__(self, stream: TextIO) -> None:
        self._stream = stream

    def write(self, text: str) -> None:
        with suppress(OSError):
            self._stream.write(text)

    def flush(self) -> None:
        with suppress(OSError):
            self._stream.flush()


class ProblemLogger:
    """Writes the same lines as :func:`configure`, for processes that log only warnings and errors.

    Importing structlog would be a third of their start time, because it loads rich and asyncio.
    """

    def warning(self, event: str, **fields: object) -> None:
        self._write({**fields, "event": event, "level": "warning"})

    def error(self, event: str, **fields: object) -> None:
        self._write({**fields, "event": event, "level": "error"})

    @staticmethod
    def _write(fields: dict[str, object]) -> None:
        line = json.dumps(_clean_fields({**fields, "timestamp": timestamps.now("microseconds")}, 0))
        print(line, file=_Lossy(sys.stderr), flush=True)


def configure() -> None:
    """Send structlog's events at level INFO and above to standard error."""
    import structlog

    structlog.configure(
        processors=[
            structlog.processors.add_log_level,
            structlog.processors.TimeStamper(fmt="iso", utc=True),
            redact,
            structlog.processors.JSONRenderer(),
        ],
        wrapper_class=structlog.make_filtering_bound_logger(logging.INFO),
        logger_factory=structlog.PrintLoggerFactory(cast(TextIO, _Lossy(sys.stderr))),
    )
