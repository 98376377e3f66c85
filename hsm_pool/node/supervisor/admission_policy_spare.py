"""Maintains the spare of the owner's admission policy, which applies if the file is deleted or invalid."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

from hsm_pool.common.files import json_files, spare_files
from hsm_pool.common.files.atomic_write import write_atomically
from hsm_pool.data_directory.pool_files import ADMISSION_POLICY
from hsm_pool.errors import InvalidField


class AdmissionPolicySpare:
    """Remembers the latest valid policy, so that deleting both files does not remove it either."""

    def __init__(self, directory: Path) -> None:
        self._file, self._spare = spare_files.copies(directory / ADMISSION_POLICY)
        self._content = b""
        self._checked = b""

    def update(self) -> None:
        content = _read(self._file)
        if content and content != self._checked:
            self._checked = content
            if _is_valid(content):
                self._content = content
        if self._content and _read(self._spare) != self._content:
            with suppress(OSError):  # such as a full disk; the next call retries
                write_atomically(self._spare, self._content, 0o644)


def _is_valid(content: bytes) -> bool:
    from hsm_pool.partition.attestation import admission_policy  # slow, and few pools have a policy

    try:
        admission_policy.parse(content)
    except InvalidField:
        return False
    return True


def _read(file: Path) -> bytes:
    with suppress(OSError):
        return json_files.read_content(file)
    return b""
