"""Imports structlog without loading rich, greenlet and asyncio.

structlog needs those libraries only for colored output, greenlets and async methods. A server's main module
must import this module before any module that logs. structlog's async methods, such as ``ainfo``, do not work
afterwards.
"""

from __future__ import annotations

import sys
from types import ModuleType
from typing import Any

# None makes an import fail, which structlog accepts for its optional dependencies.
_REPLACEMENTS: dict[str, Any] = {"rich": None, "greenlet": None, "asyncio": ModuleType("asyncio")}

_hidden = {name: module for name, module in _REPLACEMENTS.items() if name not in sys.modules}
sys.modules.update(_hidden)
try:
    import structlog  # noqa: F401
finally:
    for _name in _hidden:
        del sys.modules[_name]
