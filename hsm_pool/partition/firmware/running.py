"""Identifies the code that this process runs: a firmware image or the installed Python package."""

from __future__ import annotations

from dataclasses import dataclass
from functools import cache

from hsm_pool.common.files import json_files
from hsm_pool.partition.firmware.image import SECURITY_VERSION, installed_roots, parse_manifest
from hsm_pool.partition.firmware.measurement import MANIFEST, measure
from hsm_pool.partition.firmware.slots import INSTALLED


@dataclass(frozen=True, slots=True)
class Running:
    """Identifies the running code. The version is 0 for the installed package, which is not an image."""

    version: int
    security_version: int
    measurement: bytes


@cache
def running() -> Running:
    """Identify the running code. The result is cached, so later changes on disk do not affect it.

    Raises:
        FirmwareRefused: The image's manifest is malformed.
    """
    roots = installed_roots()
    file = roots["hsm_pool"].parent / MANIFEST
    if not file.is_file():
        return Running(INSTALLED, SECURITY_VERSION, measure(roots))
    content = json_files.read_content(file)
    manifest = parse_manifest(content)
    return Running(manifest.version, manifest.security_version, measure(roots, content))
