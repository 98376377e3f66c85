"""The controller's log: one JSON line per event, with the same common fields as the pool's other logs."""

from __future__ import annotations

import json
from datetime import UTC, datetime
from typing import TextIO


class JsonLog:
    """Writes events to a stream. Not thread-safe."""

    def __init__(self, stream: TextIO) -> None:
        self._stream = stream

    def info(self, event: str, **fields: object) -> None:
        self._write("info", event, fields)

    def warning(self, event: str, **fields: object) -> None:
        """Log an event that an operator may need to act on."""
        self._write("warning", event, fields)

    def _write(self, level: str, event: str, fields: dict[str, object]) -> None:
        timestamp = datetime.now(UTC).isoformat().replace("+00:00", "Z")
        line = {**fields, "event": event, "level": level, "timestamp": timestamp}
        self._stream.write(json.dumps(line, default=repr) + "\n")
        self._stream.flush()
