"""The next steps for a pool that is not activated, or is locked.

A download gives the pool a new security domain, after which it can never restore a lost pool's backups. It is
therefore not suggested during a recovery, or to a user who tried to restore something.
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from typing import Final

import click

from hsm_pool.cli.common.suggestions import current_data_dir
from hsm_pool.client.command_lines import command
from hsm_pool.client.connection import NoClient, NoConnection
from hsm_pool.data_directory import pool_files
from hsm_pool.errors import MHSMError
from hsm_pool.status import remedies
from hsm_pool.status.findings import as_text
from mhsm.security_domain.v1 import security_domain_pb2

DOWNLOAD: Final = as_text(remedies.DOWNLOAD)
RECOVER: Final = as_text(remedies.DOWNLOAD[1:])
UPLOAD_FOR_DISK: Final = as_text([remedies.UPLOAD_FOR_DISK])
_RESTORE_COMMANDS: Final = (" restore", " restore-key", " backup check")
_QUERY_SECONDS: Final = 3.0


def next_steps(default: str) -> str:
    """Return the next steps for the current command. ``default`` is for a pool without a ceremony."""
    data_dir = current_data_dir()
    if data_dir is None:
        return default
    is_restore = click.get_current_context().command_path.endswith(_RESTORE_COMMANDS)
    ceremony = _find_ceremony(data_dir)
    if ceremony is None:
        if pool_files.recovers_disk(data_dir):
            return UPLOAD_FOR_DISK
        if is_restore:
            return RECOVER
        return default
    if is_restore and ceremony.purpose == security_domain_pb2.CEREMONY_PURPOSE_ACTIVATION:
        return (
            command(
                "an activation is in progress, and its new security domain cannot decrypt existing backups\n"
                "mhsm security-domain cancel --partition {}",
                ceremony.partition_index,
            )
            + f"\n{RECOVER}"
        )
    return _finish(ceremony)


def _finish(ceremony: security_domain_pb2.Ceremony) -> str:
    step = "submit-share" if ceremony.required else "upload"
    return f"a ceremony is in progress; finish it with {step}\nmhsm security-domain status"


def _find_ceremony(data_dir: Path) -> security_domain_pb2.Ceremony | None:
    from hsm_pool.client.pool import Pool  # slow: it imports grpc

    with (
        suppress(NoConnection, NoClient, OSError, MHSMError),
        Pool.connect(data_dir, "administrator", timeout_seconds=_QUERY_SECONDS) as pool,
    ):
        return pool.get_ceremony()
    return None
