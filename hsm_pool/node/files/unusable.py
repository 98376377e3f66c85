"""Finds the files that are complete, but that the pool cannot use.

:mod:`damage` runs before every start, and so only checks that a file is whole. This module parses the content
with the libraries that the pool's processes use, which are slow to import. Its results never prevent a start.
"""

from __future__ import annotations

import os
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from hsm_pool import limits
from hsm_pool.common.files.regular_files import read_regular_file
from hsm_pool.common.settings import PartitionSettings
from hsm_pool.data_directory import node_settings
from hsm_pool.data_directory.pool_files import DirectoryRefused
from hsm_pool.identity import issuer_key_cache
from hsm_pool.node.files import damage, table
from hsm_pool.node.files.damage import Damage
from hsm_pool.node.files.table import Kind, Recovery
from hsm_pool.partition.sandbox import node_paths
from hsm_pool.partition.sandbox.node_paths import Purpose

TOKEN_ISSUER_FILE: Final = Kind(Recovery.REQUIRED, ())
ATTESTATION_AUTHORITY_FILE: Final = Kind(Recovery.REQUIRED, (), otherwise="get it from the authority")
EXTERNAL_STORE_FILE: Final = Kind(Recovery.REQUIRED, (), otherwise="get it from the etcd cluster's owner")
_FIRMWARE_FLOOR: Final = Kind(
    Recovery.REQUIRED,
    (),
    otherwise="write the number from another node's file into it; "
    "if that number is the same, restore active.json instead",
)
"""A floor that is too high is never reissued, because it may be correct and the firmware too old (G5)."""
_FIRMWARE_ROOT: Final = Kind(Recovery.REQUIRED, (), otherwise="copy the same file from another node")
_Check = Callable[[bytes], str]
"""Returns why the content of a file is invalid, or ""."""


def find(directory: Path, known: Sequence[Damage]) -> list[Damage]:
    """Run all checks, except on the files that are already ``known`` to be damaged."""
    found = [*damage.find_invalid_policies(directory), *named_files(directory), *node_files(directory)]
    paths = {each.path for each in known}
    return [each for each in found if each.path not in paths]


def named_files(directory: Path) -> list[Damage]:
    """Check the files that the owner has named in a setting. Most pools have none."""
    found = []
    named: dict[str, tuple[Kind, _Check]] = {}
    with suppress(OSError, ValueError, DirectoryRefused):  # damage.find reports the settings themselves
        for partition in node_settings.partitions(directory):
            named |= _named_by(partition)
        if (source := issuer_key_cache.stored_source(directory)) and source.ca_file:
            named[source.ca_file] = (TOKEN_ISSUER_FILE, _certificates_error)
    for file, (kind, check) in named.items():
        problem, error = _inspect(directory, file, check)
        if problem:
            found.append(Damage(directory, file, problem, kind, kind.recovery, error))
    return found


def _named_by(partition: PartitionSettings) -> dict[str, tuple[Kind, _Check]]:
    checks = {
        Purpose.TOKEN_KEY_SET: (TOKEN_ISSUER_FILE, _key_set_error),
        Purpose.TOKEN_CA: (TOKEN_ISSUER_FILE, _certificates_error),
        Purpose.AUTHORITY_KEY_SET: (ATTESTATION_AUTHORITY_FILE, _key_set_error),
        Purpose.AUTHORITY_CA: (ATTESTATION_AUTHORITY_FILE, _certificates_error),
        Purpose.EXTERNAL_STORE_CERTIFICATE: (EXTERNAL_STORE_FILE, _certificates_error),
        Purpose.EXTERNAL_STORE_KEY: (EXTERNAL_STORE_FILE, _private_key_error),
    }
    return {file: checks[each] for file, each in node_paths.with_purposes(partition) if each in checks}


def _inspect(directory: Path, name: str, check: _Check) -> tuple[str, str]:
    """Return a Damage's ``problem`` and ``error``. The owner's file may be a symbolic link."""
    try:
        content = read_regular_file(Path(os.path.realpath(directory / name)), limits.NAMED_FILE_BYTES_MAX)
    except (FileNotFoundError, NotADirectoryError):
        return "missing", ""
    except OSError as error:
        if isinstance(error, PermissionError) and directory.stat().st_uid != os.geteuid():
            return "", ""  # the pool runs as another user
        return "damaged", str(error.strerror)
    if not content:
        return "empty", ""
    reason = check(content)
    return ("damaged" if reason else ""), reason


def _key_set_error(content: bytes) -> str:
    from hsm_pool.partition.tokens import issuer_keys

    return issuer_keys.error_in(content)


def _certificates_error(content: bytes) -> str:
    from hsm_pool.node.files import identity_files

    return identity_files.certificates_error(content)


def _private_key_error(content: bytes) -> str:
    from hsm_pool.node.files import identity_files

    return identity_files.private_key_error(content)


def node_files(directory: Path) -> list[Damage]:
    """Check the files of the nodes that a process reads only when it starts, or for a patch."""
    checks = (_identities, _firmware_states, _firmware_floors, _firmware_roots)
    return [each for check in checks for each in check(directory)]


def _identities(directory: Path) -> Iterator[Damage]:
    for node in table.existing(directory, ["nodes/N/pki"]):
        from hsm_pool.node.files import identity_files

        kinds = {}
        for path in identity_files.of_node(directory, (directory / node).parent):
            if kind := table.kind_of(str(path.relative_to(directory))):  # the pool reads no other file
                kinds[path] = kind
        for path, error in identity_files.errors_among(directory, list(kinds)).items():
            name = str(path.relative_to(directory))
            kind = kinds[path]
            # A start overwrites the generated files. It reissues the others only if they are incomplete.
            recovery = Recovery.GENERATED if kind.recovery is Recovery.GENERATED else Recovery.REQUIRED
            yield Damage(directory, name, "damaged", kind, recovery, error, is_edited=False)


def _firmware_states(directory: Path) -> Iterator[Damage]:
    for name in table.existing(directory, ["nodes/N/firmware/active.json"]):
        from hsm_pool.node.files import firmware_images

        if firmware_images.has_malformed_state((directory / name).parent):
            kind = table.kind_of(name)
            assert kind
            yield Damage(directory, name, "damaged", kind, kind.recovery)


def _firmware_floors(directory: Path) -> Iterator[Damage]:
    for name in table.existing(directory, ["nodes/N/firmware/floor"]):
        from hsm_pool.node.files import firmware_floor

        if error := firmware_floor.error_in((directory / name).parent):
            kind = _FIRMWARE_FLOOR
            yield Damage(directory, name, "damaged", kind, kind.recovery, error, is_edited=False)


def _firmware_roots(directory: Path) -> Iterator[Damage]:
    for name in table.existing(directory, ["nodes/N/firmware/root.json"]):
        from hsm_pool.node.files import firmware_root

        _, error = _inspect(directory, name, firmware_root.error_in)
        if error:
            kind = _FIRMWARE_ROOT
            yield Damage(directory, name, "damaged", kind, kind.recovery, error, is_edited=False)
