"""Records the names of principals in the data directory, so that the web console can show them.

The pool stores only object IDs, and an ID cannot be converted back to the name that it was derived from. The
names are labels: they have no effect on authorization.
"""

from __future__ import annotations

from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import Final

from hsm_pool.client.connection import FILE, Connection
from hsm_pool.common.azure import microsoft_applications
from hsm_pool.common.files.atomic_write import write_atomically
from hsm_pool.data_directory import development_client

NAMES_MAX: Final = 2_000
_DIRECTORY: Final = "principals"
"""Has one file for each name, which contains the principal's ID. Concurrent writers thus need no lock."""
_ID_BYTES_MAX: Final = 128
BUILT_IN: Final = (development_client.NAME, "administrator")


def record(connection: Connection, name: str, declared_id: str = "") -> None:
    """Record a principal's name, unless the data directory is read-only or already has ``NAMES_MAX`` names.

    ``declared_id`` is the ID that a seed gives the name, and replaces an earlier one. Without it, a new name
    gets its ID at the built-in token issuer.
    """
    home = Path(connection.data_directory)
    file = home / _DIRECTORY / name
    if not development_client.PRINCIPAL_NAME.fullmatch(name) or (name in BUILT_IN and not declared_id):
        return
    with suppress(OSError):
        if file.exists():
            if declared_id and declared_id != _read(file):
                write_atomically(file, declared_id.encode())
        elif (home / FILE).exists():  # not next to a saved copy of the connection file
            file.parent.mkdir(mode=0o700, exist_ok=True)
            if len(_files(file.parent)) < NAMES_MAX:
                principal_id = declared_id or development_client.object_id(connection.pool_id, name)
                write_atomically(file, principal_id.encode(), is_cache=True)


def load(connection: Connection) -> dict[str, str]:
    """Return the ID of each built-in or recorded principal, sorted by name."""
    built_in = BUILT_IN if connection.rest else ()
    ids = {name: development_client.object_id(connection.pool_id, name) for name in built_in}
    with suppress(OSError):
        for file in _files(Path(connection.data_directory) / _DIRECTORY):
            if application := microsoft_applications.BY_ID.get(file.name):
                ids[application.name] = application.object_id(connection.pool_id)
            elif development_client.PRINCIPAL_NAME.fullmatch(file.name):
                ids[file.name] = _read(file)
    return dict(sorted(ids.items()))


def _files(directory: Path) -> list[Path]:
    return list(islice(directory.iterdir(), NAMES_MAX))


def _read(file: Path) -> str:
    with file.open("rb") as stream:
        return stream.read(_ID_BYTES_MAX).decode(errors="replace")
