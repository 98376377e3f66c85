"""Adjusts the absolute paths in loaded settings after a data directory was moved or copied.

The paths are changed only in memory. The settings files are never rewritten, so an older version of the
simulator can still open the directory at its original path.
"""

from __future__ import annotations

from pathlib import Path
from typing import Any

_NODES = "nodes"
_TOKEN_ISSUER = "token-issuer"  # noqa: S105 - the name of a directory
_NO_PATHS = frozenset({"prefix"})
"""Fields that start with a slash but hold store keys, not paths."""


def relocate(settings: Any, file: Path) -> Any:
    """Return the parsed JSON of ``file`` with its paths updated, if the data directory was moved or copied.

    Only paths in the old data directory change. Others, such as a firmware repository or an external store's
    certificates, stay the same. The settings have not been validated yet.
    """
    home, written_for = file.parent.absolute(), _original_directory(settings)
    if written_for is None or home == written_for or is_same_file(home, written_for):
        return settings
    old, new = _root(written_for), _root(home)
    if old is None or new is None or written_for.relative_to(old) != home.relative_to(new):
        return settings  # the file was placed by hand, so use its paths as written
    return _replace_prefix(settings, str(old) + "/", str(new) + "/")


def _original_directory(settings: Any) -> Path | None:
    """Infer the original directory of a settings file from the absolute paths that it contains."""
    match settings:
        case {"partition_settings_file": str(file)}:  # a node agent's
            return Path(file).parent
        case {"client_plane": _, "data_directory": str(directory)}:  # a partition's
            return Path(directory).parent
        case {"audience": _, "identity": {"certificate_file": str(file)}}:  # the cloud process's
            return Path(file).parent
    return None


def _root(home: Path) -> Path | None:
    """Return the data directory if ``home`` is the subdirectory of a node or of the cloud process."""
    if home.name == _TOKEN_ISSUER:
        return home.parent
    return home.parents[1] if home.parent.name == _NODES else None


def is_same_file(first: Path, second: Path) -> bool:
    """Like ``Path.samefile``, but return False if either path is missing or not accessible."""
    try:
        return first.samefile(second)
    except OSError:
        return False


def _replace_prefix(value: Any, old: str, new: str) -> Any:
    if isinstance(value, dict):
        return {
            name: inner if name in _NO_PATHS else _replace_prefix(inner, old, new)
            for name, inner in value.items()
        }
    if isinstance(value, list):
        return [_replace_prefix(inner, old, new) for inner in value]
    if isinstance(value, str) and value.startswith(old):
        return new + value.removeprefix(old)
    return value
