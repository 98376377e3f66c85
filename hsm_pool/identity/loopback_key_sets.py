"""Finds the problems of the key sets that come from a URL.

A loopback URL is fetched as the partitions fetch it. For a remote issuer, the key fetcher's copy is read.
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

from hsm_pool import limits
from hsm_pool.common.files.regular_files import read_own_file
from hsm_pool.common.settings import PartitionSettings
from hsm_pool.data_directory import node_settings
from hsm_pool.data_directory.pool_files import DirectoryRefused
from hsm_pool.partition.sandbox import node_paths


def failures(directory: Path) -> list[str]:
    """Return a message for each URL of the owner's that fails. Call this on the main thread."""
    try:
        partition = node_settings.partitions(directory)[0]
    except (OSError, ValueError, DirectoryRefused, IndexError):  # damaged, or an operator's directory
        return []
    issuers = partition.added_authorities if partition.has_development_issuer else partition.issuers
    errors = ((issuer, _error_of(issuer.keys, issuer.keys_ca_file, partition)) for issuer in issuers)
    return [f"the key set of {issuer.issuer} has a problem: {error}" for issuer, error in errors if error]


def _error_of(keys: str, ca_file: str, partition: PartitionSettings) -> str:
    if "://" in keys:
        from hsm_pool.identity import issuer_key_fetcher  # slow to import, and most pools have no such URL

        if ca_file in node_paths.find(node_paths.Purpose.COPIED, partition):
            ca_file = str(node_paths.copy_of(ca_file, node_paths.copies_directory(partition)))
        return issuer_key_fetcher.error_of(keys, ca_file)
    if Path(keys).parts[-2:] == node_paths.FETCHED_KEY_SET.parts:
        from hsm_pool.partition.tokens import issuer_keys

        with suppress(OSError):  # the fetcher reports why it has no copy
            return issuer_keys.error_in(read_own_file(Path(keys), limits.TOKEN_KEYS_BYTES_MAX))
    return ""
