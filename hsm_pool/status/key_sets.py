"""Finds the key sets whose current content the running partitions cannot see.

If root starts the pool, a key set under a private directory is bind-mounted as a single file. The mount does
not show a file that is created or replaced later. The partition's view is read through proc_pid_root(5).
"""

from __future__ import annotations

import os
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from hsm_pool import limits
from hsm_pool.client.connection import Connection, PoolElsewhere
from hsm_pool.common.files.regular_files import read_regular_file
from hsm_pool.data_directory import node_settings
from hsm_pool.data_directory.pool_files import DirectoryRefused
from hsm_pool.node.process_control import process_facts


class UnseenKeySet(NamedTuple):
    file: str
    is_for_tokens: bool
    """False for the key set of an attestation authority."""


def find_unseen(connection: Connection) -> list[UnseenKeySet]:
    """Check this machine's partitions. Only root can, and only a pool that root starts has mounts."""
    directory = Path(connection.data_directory)
    found = set()
    # Other checks report damaged settings. The process IDs of a pool in another container mean nothing here.
    with suppress(OSError, ValueError, DirectoryRefused, PoolElsewhere):
        for partition in node_settings.partitions(directory):
            process_id = connection.partitions[partition.index].process_ids.get("partition")
            for issuer in partition.issuers:
                if process_id and "://" not in issuer.keys and _differs_for(process_id, issuer.keys):
                    found.add(UnseenKeySet(issuer.keys, issuer is partition.tokens))
        if found and process_facts.local_supervisor(directory):
            return sorted(found)
    return []


def _differs_for(process_id: int, file: str) -> bool:
    root = Path(f"/proc/{process_id}/root")
    path = Path(os.path.realpath(file))
    try:
        content = read_regular_file(path, limits.TOKEN_KEYS_BYTES_MAX)
    except OSError:
        return False  # that is reported as damage
    try:
        return read_regular_file(root / path.relative_to("/"), limits.TOKEN_KEYS_BYTES_MAX) != content
    except FileNotFoundError:
        return root.exists()  # unless the process has exited
    except OSError:
        return False  # the caller is not root
