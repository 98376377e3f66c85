"""Detects files in a newer or older format version, so that errors can report the version.

A file identifies its format either by a version number alone, or by a name and a version number, such as
``mhsm-backup/1``.
"""

from __future__ import annotations


def other_version(found: object, known: int | str) -> str | None:
    """Return text for an error message if a file uses a newer or older version of the expected format.

    ``found`` is the format identifier in the file, and ``known`` is the identifier that this program
    supports. Return None if they are the same, or if ``found`` is not a version of this format.
    """
    name, _, number = str(known).rpartition("/")
    found_name, _, found_number = str(found).rpartition("/")
    if type(found) is not type(known) or found_name != name or not found_number.isdecimal():
        return None
    found_version, known_version = int(found_number[:9]), int(number)
    if found_version > known_version:
        known = f"this program knows up to {known_version}"
        return f"made by a newer version: format {found_version}, {known}; use that version or newer"
    if found_version < known_version:
        known = f"this program knows {known_version} only"
        return f"made by an older version: format {found_version}, {known}; use the version that made it"
    return None
