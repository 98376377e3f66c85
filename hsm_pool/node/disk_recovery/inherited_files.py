"""Finds the files in a lost directory that the new pool's settings name, so that the pool gets own copies.

The operator erases that directory after the recovery.
"""

from __future__ import annotations

import os
from collections.abc import Collection, Iterator
from dataclasses import dataclass, field
from pathlib import Path
from typing import Final

from hsm_pool.common.files.regular_files import open_regular_file
from hsm_pool.node.provisioning.layout import ExternalIssuer, NewPool
from hsm_pool.partition.backup.disk_review import COPIES

_REPOSITORY_DIRECTORIES: Final = ("metadata", "targets")
"""The copies are public, so nothing else is copied: the owner may keep signing keys beside these."""
_TREE_FILES_MAX: Final = 100_000


@dataclass(slots=True)
class InheritedFiles:
    paths: dict[str, str] = field(default_factory=dict)
    """For a path in the settings, the relative path that replaces it."""
    files: dict[str, Path] = field(default_factory=dict)
    """By relative path, the file to copy there."""
    warnings: list[str] = field(default_factory=list)


def find(new: NewPool, sources: Collection[Path], *, is_on_one_machine: bool) -> InheritedFiles:
    found = InheritedFiles()
    copyable, others = _named_paths(new, is_on_one_machine=is_on_one_machine)
    for path in filter(lambda each: _is_inside(each, sources), dict.fromkeys([*copyable, *others])):
        # Two files can have the same name, so each copy has its own directory.
        target = f"{COPIES}/{len(found.paths)}/{Path(path).name}"
        try:
            if path in others:
                raise ValueError("it must have the same path on every machine, or is a credential")
            found.files |= {str(target / name): file for name, file in _files(Path(path), sources)}
        except (OSError, ValueError) as error:
            found.warnings.append(
                f"the new pool uses {path}, which is in the lost directory and is not copied ({error}): "
                "move it, and give its new path to mhsm up, before you erase that directory"
            )
            continue
        found.paths[path] = target
    return found


def _named_paths(new: NewPool, *, is_on_one_machine: bool) -> tuple[list[str], list[str]]:
    """Return the paths that a copy can replace, and the others."""
    copyable = [path for each in new.attestation_authorities for path in (each.keys, each.keys_ca_file)]
    others = []
    if isinstance(new.tokens, ExternalIssuer):
        # pool.json has the CA file of a remote issuer, and its paths do not follow a machine's directory.
        if new.tokens.key_source() and not is_on_one_machine:
            others.append(new.tokens.keys_ca_file)
        else:
            copyable += [new.tokens.keys, new.tokens.keys_ca_file]
    if new.firmware_repository:
        copyable.append(str(new.firmware_repository))
    if store := new.external_store:
        others += [store.ca_file, store.certificate_file, store.key_file]
    return copyable, others


def _is_inside(path: str, sources: Collection[Path]) -> bool:
    """A link counts if it, or its target, is erased with the source."""
    if not path or "://" in path:
        return False
    named = Path(path).absolute()
    return any(_resolves_into(part, sources) for part in (named, *named.parents))


def _resolves_into(path: Path, sources: Collection[Path]) -> bool:
    return any(Path(os.path.realpath(path)).is_relative_to(os.path.realpath(source)) for source in sources)


def _files(path: Path, sources: Collection[Path]) -> Iterator[tuple[Path, Path]]:
    """Yield the name below ``path`` of each file, and where to read it. Raise OSError or ValueError."""
    for count, file in enumerate(_repository_files(path) if path.is_dir() else [path]):
        if count == _TREE_FILES_MAX:
            raise ValueError(f"it has more than {_TREE_FILES_MAX} files")
        # The source is not authenticated, so its links must not publish this machine's other files.
        if not _resolves_into(file, sources):
            raise ValueError(f"{file} is a link to another directory")
        real = Path(os.path.realpath(file))
        os.close(open_regular_file(real, os.O_RDONLY))
        yield file.relative_to(path), real


def _repository_files(repository: Path) -> Iterator[Path]:
    def fail(error: OSError) -> None:
        raise error

    for directory in filter(os.path.lexists, (repository / name for name in _REPOSITORY_DIRECTORIES)):
        for parent, directories, names in os.walk(directory, onerror=fail):
            links = [name for name in directories if Path(parent, name).is_symlink()]
            yield from (Path(parent, name) for name in (*names, *links))
