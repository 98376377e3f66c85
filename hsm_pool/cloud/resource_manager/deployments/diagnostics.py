"""Collects the warnings that say what a deployment did differently from Azure."""

from __future__ import annotations

import threading
from typing import Final

from hsm_pool.common.azure.resource_ids import ResourceId

ROUTINE_CODES: Final = (
    "ResourceOnlyRecorded",
    "PlaceholderKeys",
    "PlaceholderRecorded",
    "SecureValueNotStored",
)
"""The warnings that nearly every recorded resource has. They come last, and ``mhsm deploy`` omits them."""
_MESSAGES_MAX: Final = 20
"""The most warnings with the same code and target."""
_OMITTED: Final = "Further warnings of this kind were omitted."


class Diagnostics:
    """Thread-safe."""

    def __init__(self) -> None:
        self._lock = threading.Lock()
        self._warnings: dict[tuple[str, str], dict[str, dict[str, str]]] = {}

    def add(self, code: str, target: ResourceId, message: str) -> None:
        with self._lock:
            similar = self._warnings.setdefault((code, target.key), {})
            message = message if message in similar or len(similar) < _MESSAGES_MAX else _OMITTED
            similar[message] = {"level": "Warning", "code": code, "target": str(target), "message": message}

    def add_placeholder(self, code: str, target: ResourceId, effect: str, origins: tuple[str, ...]) -> None:
        self.add(code, target, f"{effect}, because the simulator does not know {' or '.join(origins)}.")

    def clear(self) -> None:
        with self._lock:
            self._warnings.clear()

    def documents(self) -> list[dict[str, str]]:
        """Return the warnings in the format of Azure's ``diagnostics``."""
        with self._lock:
            warnings = [warning for similar in self._warnings.values() for warning in similar.values()]
        return sorted(warnings, key=lambda warning: warning["code"] in ROUTINE_CODES)
