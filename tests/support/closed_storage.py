"""A schemathesis hook that points every generated backup storage URL at a closed loopback port."""

from __future__ import annotations

from typing import Any

import schemathesis

_STORAGE = "https://127.0.0.1:1/account/container"


@schemathesis.hook
def before_call(_context: Any, case: Any, _kwargs: Any) -> None:
    """Change a request before it is sent."""
    case.body = _closed(case.body)


def _closed(value: Any) -> Any:
    if isinstance(value, list):
        return [_closed(one) for one in value]
    if isinstance(value, dict):
        return {
            name: _STORAGE if name == "storageResourceUri" and isinstance(one, str) else _closed(one)
            for name, one in value.items()
        }
    return value
