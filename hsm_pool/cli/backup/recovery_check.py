"""Checks that a new pool would derive a backup's key from the security domain."""

from __future__ import annotations

import hashlib
from pathlib import Path
from typing import NoReturn

from hsm_pool.cli.common.exit_codes import fail
from hsm_pool.cli.common.file_kinds import FileKind, reject_other_kind
from hsm_pool.cli.common.input_files import errors_for_file, read_json
from hsm_pool.cli.common.terminal import warn
from hsm_pool.errors import BackupRefused
from mhsm.backup.v1.backup_pb2 import CheckRestoreResponse
from security_domain import container
from security_domain.azure import document as azure_document
from security_domain.azure.items import DOCUMENT_BYTES_MAX


def verify(checked: CheckRestoreResponse, generation: int, domain_file: Path | None) -> bool:
    """Fail if a recovery cannot restore the backup. Warn and return False if that cannot be determined."""
    if not checked.backup_public_key:
        warn("the partition's firmware is too old to check the backup for a recovery")
        return False
    if checked.HasField("recoverable") and not checked.recoverable:
        raise BackupRefused(
            "a recovery cannot restore this backup: its key does not match the security domain",
            cause=BackupRefused.WRONG_KEY,
        )
    if domain_file:
        _compare(domain_file, checked.backup_public_key, generation)
        return True
    if not checked.recoverable:
        warn(
            f"a recovery needs the file and officers of the earlier generation {generation}; "
            "to check the backup against that file, pass --security-domain"
        )
    return checked.recoverable


def is_superseded(checked: CheckRestoreResponse, domain_file: Path) -> bool | None:
    """Return whether the backup's generation has a newer file than this one, or None if that is unknown."""
    newest = checked.review
    if not newest.newest_file_digest:
        return None
    domain = _read(domain_file)
    if hashlib.sha256(domain.serialise()).digest() == newest.newest_file_digest:
        return False
    if domain.sharing <= newest.newest_file_sharing:
        return True
    if checked.HasField("recoverable"):  # the pool is in this generation, and has not seen that change
        warn(f"{domain_file} is newer than this pool's security-domain file, or from a cancelled ceremony")
    return None


def fail_as_superseded(domain_file: Path) -> NoReturn:
    domain = _read(domain_file)
    fail(
        f"{domain_file} is superseded: a recovery with it puts its {len(domain.officers)} officers and "
        f"its quorum of {domain.required} in force, instead of those of the last change of officers",
        "keep the file of that change with your backups, and check that file instead\nmhsm help ceremonies",
    )


def compare_without_pool(domain_file: Path, manifest: bytes) -> None:
    """Fail unless the manifest names the file's security domain and generation."""
    from hsm_pool.partition.backup import bundle  # slow to import

    fields = bundle.unverified_fields(manifest)
    domain = _read(domain_file)
    if (domain.pool_id, domain.generation) != (fields["security_domain_pool_id"], fields["generation"]):
        fail(
            f"a recovery with {domain_file} cannot restore this backup: the file is of generation "
            f"{domain.generation} of pool {domain.pool_id}, and the backup of generation "
            f"{fields['generation']} of pool {fields['security_domain_pool_id']}",
            "mhsm help backup",
        )


def _read(domain_file: Path) -> container.SecurityDomainFile:
    reject_other_kind(domain_file, FileKind.SECURITY_DOMAIN)
    content = read_json(domain_file, DOCUMENT_BYTES_MAX)
    if azure_document.is_document(content):
        fail(f"{domain_file} must be in the pool's own format: Azure's does not show the backup key")
    with errors_for_file(domain_file):
        return container.parse(content)


def _compare(domain_file: Path, backup_public_key: bytes, generation: int) -> None:
    domain = _read(domain_file)
    if domain.backup_public_key == backup_public_key:
        return
    reason = "the file has another backup key"
    if domain.generation != generation:
        reason = f"the file is of generation {domain.generation}, and the backup of generation {generation}"
    fail(f"a recovery with {domain_file} cannot restore this backup: {reason}", "mhsm help backup")
