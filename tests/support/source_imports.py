"""Lists the imports of a source file."""

from __future__ import annotations

import ast
from collections.abc import Iterator
from pathlib import Path

_BLOCKS = ("body", "orelse", "finalbody", "handlers", "cases")


def imported_names(path: Path) -> Iterator[str]:
    """Yield the dotted name of everything that a file imports, at any depth."""
    pending = [ast.parse(path.read_bytes())]
    while pending:  # unlike ast.walk, this skips expressions, which are most of the nodes
        node = pending.pop()
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            yield from (f"{node.module}.{alias.name}" for alias in node.names)
        for block in _BLOCKS:
            pending += getattr(node, block, ())
