"""Hashes everything that determines a new pool, so that a run reuses only an equivalent one."""

from __future__ import annotations

import dataclasses
import hashlib
import json
import os
import sys
import sysconfig
from collections.abc import Iterator, Mapping, Sequence
from importlib.util import find_spec
from pathlib import Path
from typing import Final

from hsm_pool.common.process.process_environment import DISABLE_HARDENING, INTERPRETER
from hsm_pool.seed.model import Certificate, Seed

_PACKAGES: Final = ("hsm_pool", "security_domain", "fabric_controller", "mhsm")
_VARIABLES: Final = (*INTERPRETER, "XDG_DATA_HOME", DISABLE_HARDENING)
"""The variables with which a pool finds its programs and modules, and chooses its hardening."""
_MESSAGE_FIELDS: Final = ("where", "warnings")
"""The fields of a seed that contain its path and line numbers, which do not affect the pool."""


def compute(options: Sequence[str], seeds: Sequence[Seed]) -> str:
    """Return the fingerprint. A loaded seed contains its referenced files and its compiled templates."""
    trusted = Path(os.environ.get("SSL_CERT_FILE", ""))
    inputs = [
        options,
        seeds,
        list(_template_variables(seeds)),
        sorted(_source_files()),
        [sys.prefix, sys.version],
        Path(sysconfig.get_path("purelib")).stat().st_mtime_ns,  # changes when a package is installed
        [os.environ.get(name) for name in _VARIABLES],
        os.access(trusted, os.R_OK) and trusted.is_file() and trusted.read_bytes(),
        # Containers can share a temporary directory, but not a pool's ports and process ids.
        [Path("/proc/self/ns", kind).readlink() for kind in ("net", "pid")],
    ]
    return hashlib.sha256(json.dumps(inputs, default=_encode).encode()).hexdigest()[:16]


def _encode(value: object) -> object:
    if isinstance(value, Certificate):  # each PFX encoding has a new salt, and the chain identifies the key
        value = dataclasses.replace(value, file=b"")
    if dataclasses.is_dataclass(value):  # its repr omits secret fields
        names = (field.name for field in dataclasses.fields(value))
        return {name: getattr(value, name) for name in names if name not in _MESSAGE_FIELDS}
    if isinstance(value, set | frozenset):
        return sorted(value)
    return dict(value) if isinstance(value, Mapping) else repr(value)


def _template_variables(seeds: Sequence[Seed]) -> Iterator[dict[str, str]]:
    for file in (template.deployment.file for seed in seeds for template in seed.templates):
        if file.is_azd:
            from hsm_pool.cloud.deploy import azd  # slow to import

            yield azd.inherited_variables(file)


def _source_files() -> Iterator[tuple[str, int, int]]:
    """Yield the path, size and modification time of the simulator's files, which a checkout can edit."""
    for spec in filter(None, map(find_spec, _PACKAGES)):
        for location in spec.submodule_search_locations or ():
            yield from _files_in(location)


def _files_in(directory: str) -> Iterator[tuple[str, int, int]]:
    for entry in os.scandir(directory):
        if entry.is_file():
            yield entry.path, entry.stat().st_size, entry.stat().st_mtime_ns
        elif entry.is_dir() and entry.name != "__pycache__":
            yield from _files_in(entry.path)
