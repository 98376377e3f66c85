"""Reads a lost pool's admission policy, and decides whether the new pool can run under it."""

from __future__ import annotations

import hashlib
from contextlib import suppress
from pathlib import Path

from hsm_pool import __version__, limits
from hsm_pool.common.files import spare_files
from hsm_pool.data_directory.pool_files import ADMISSION_POLICY
from hsm_pool.errors import InvalidField
from hsm_pool.node.disk_recovery.lost_pool import read_file
from hsm_pool.partition.attestation import admission_policy
from hsm_pool.partition.attestation.claims import Claims, DebugStatus
from hsm_pool.partition.attestation.evidence import DISTRIBUTION, measurement
from hsm_pool.partition.core.keys import release_policy
from hsm_pool.partition.firmware.image import PRODUCT_ID
from hsm_pool.partition.firmware.running import running
from security_domain.errors import UnreadableFile
from security_domain.saved_text import decode


def read(directory: Path) -> bytes:
    """Return the policy or its spare, or b"" if the pool had the default policy."""
    for copy in spare_files.copies(directory / ADMISSION_POLICY):
        with suppress(OSError, ValueError):
            if content := read_file(copy, 2 * limits.RELEASE_POLICY_BYTES_MAX):
                return content
    return b""


def describe(document: bytes) -> str:
    if not document:
        return "default"
    return f"custom, with the SHA-256 digest {hashlib.sha256(document).hexdigest()}"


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
