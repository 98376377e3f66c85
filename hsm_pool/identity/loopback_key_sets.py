"""Finds out why the partitions cannot fetch a key set from a loopback URL, by fetching it as they do."""

from __future__ import annotations

from pathlib import Path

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
    copied = node_paths.find(node_paths.Purpose.COPIED, partition)
    found = []
    for issuer in issuers:
        if "://" not in issuer.keys:
            continue
        from hsm_pool.identity import issuer_key_fetcher  # slow to import, and most pools have no such URL

        ca_file = issuer.keys_ca_file
        if ca_file in copied:
            ca_file = str(node_paths.copy_of(ca_file, node_paths.copies_directory(partition)))
        if error := issuer_key_fetcher.error_of(issuer.keys, ca_file):
            found.append(f"cannot fetch the keys of {issuer.issuer}: {error}")
    return found
