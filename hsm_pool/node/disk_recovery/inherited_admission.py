"""Reads a lost pool's admission policy, and decides whether the new pool can run under it."""

from __future__ import annotations

import os
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path

from hsm_pool import __version__, limits
from hsm_pool.common.files import spare_files
from hsm_pool.data_directory.pool_files import ADMISSION_POLICY, inventory_entries
from hsm_pool.errors import InvalidField
from hsm_pool.node.disk_recovery.lost_pool import never_had, read_file
from hsm_pool.partition.attestation import admission_policy
from hsm_pool.partition.attestation.claims import Claims, DebugStatus
from hsm_pool.partition.attestation.evidence import DISTRIBUTION, measurement
from hsm_pool.partition.core.keys import release_policy
from hsm_pool.partition.firmware.image import PRODUCT_ID
from hsm_pool.partition.firmware.running import running
from security_domain.errors import UnreadableFile
from security_domain.saved_text import decode


@dataclass(frozen=True, slots=True)
class LostPolicy:
    document: bytes | None
    """The policy that was in force: b"" for the default one, and None if the source does not show it."""
    warning: str = ""


def read(directory: Path) -> LostPolicy:
    file = directory / ADMISSION_POLICY
    read_copy = partial(read_file, bytes_max=2 * limits.RELEASE_POLICY_BYTES_MAX)
    document = b""
    with suppress(OSError, ValueError, InvalidField):
        document = admission_policy.document_in_force(file, read_copy)
    if document:
        if os.path.lexists(file) and read_copy(file) != document:
            return LostPolicy(document, f"admission policy: {file} is invalid, so its spare was used")
        return LostPolicy(document)
    if spare_files.find(file) or ADMISSION_POLICY in inventory_entries(directory):
        return LostPolicy(None, f"admission policy: {file} is lost or invalid, and has no valid spare")
    return LostPolicy(b"" if never_had(directory, ADMISSION_POLICY) else None)


def admits_new_partitions(document: bytes, pool_id: str) -> bool:
    """A new pool runs the installed code. If the policy rejected that, no officer could submit a share."""
    try:
        policy = release_policy.parse(decode(document), release_policy.ADMISSION_OPERATORS)
        for index in range(limits.PARTITIONS):
            release_policy.require(policy, admission_policy.AUTHORITY, _claims(pool_id, index).as_dict())
    except (UnreadableFile, InvalidField, release_policy.PolicyNotMet):
        return False
    return True


def _claims(pool_id: str, index: int) -> Claims:
    """The claims that depend on a node's keys are empty, because those keys will be new."""
    return Claims(
        pool_id=pool_id,
        partition_index=index,
        nonce=b"",
        device_id=b"",
        debug_status=DebugStatus.DISABLED_SINCE_BOOT,
        boot_count=1,
        software_name=DISTRIBUTION,
        software_version=__version__,
        product_id=PRODUCT_ID,
        security_version=running().security_version,
        measurement=measurement(),
        client_tls_key=b"",
        peer_tls_key=b"",
        report_data=b"",
        issued_at=0,
    )
