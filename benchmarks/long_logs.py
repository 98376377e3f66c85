"""Appends records and cosigned checkpoints to the audit logs of a stopped pool.

A pool writes one checkpoint per second, so requests would need hours to produce as many. This program runs
with the code of the commit under test, so that the files have that commit's format.

Usage: long_logs.py DATA_DIRECTORY RECORDS
"""

from __future__ import annotations

import os
import sys
from pathlib import Path
from unittest.mock import patch

from cryptography import x509

from hsm_pool.common import settings
from hsm_pool.partition.attestation.evidence import Attester
from hsm_pool.partition.audit import log
from hsm_pool.partition.audit.record import CheckedAccess, Operation
from hsm_pool.partition.audit.trail import AuditTrail

_RECORDS_PER_CHECKPOINT = 5
_INCARNATION = 1000
_CHECKED = CheckedAccess(("Microsoft.KeyVault/managedHsm/keys/sign/action",), ("/keys/growth-0",))


def _open(directory: Path) -> list[AuditTrail]:
    """Open the three logs, which cosign each other's checkpoints."""
    root = x509.load_pem_x509_certificate((directory / "nodes/0/owner/root.crt").read_bytes())
    trails: list[AuditTrail] = []

    def open_one(index: int) -> AuditTrail:
        own = settings.load(settings.PartitionSettings, directory / f"nodes/{index}/partition.json")
        return AuditTrail(
            own,
            _INCARNATION,
            Attester(own, _INCARNATION),
            root,
            lambda peer, request: trails[peer].witness.cosign(request, index, None),
        )

    trails.extend(map(open_one, range(3)))
    return trails


def _append(trails: list[AuditTrail], records: int) -> None:
    for _ in range(records // (len(trails) * _RECORDS_PER_CHECKPOINT)):
        for index, trail in enumerate(trails):
            caller = trail.identity.replace(f"partition/{index}", "client/application")
            signature = Operation("KeySign", caller, "127.0.0.1", index, algorithm="ES256", checked=_CHECKED)
            trail.log.append(*(signature.record() for _ in range(_RECORDS_PER_CHECKPOINT)))
            trail._checkpoint()  # step() would also verify it at both witnesses, which takes much longer
            note = trail.history.newest
            assert note
            for peer in (other for other in trails if other is not trail):
                trail.history.append_cosignature(
                    note, peer.signer.cosign(note.checkpoint), peer.signer.public
                )
    for trail in trails:  # the witnesses must know the newest checkpoint
        trail.log.append(Operation("KeySign", trail.identity).record())
        trail.step()


def main(directory: str, records: str) -> None:
    """Append the records without waiting for the disk."""
    with (
        patch.object(log, "_SYNC_SECONDS", 0),
        patch.object(os, "fsync", lambda _: None),
        patch.object(os, "fdatasync", lambda _: None),
    ):
        trails = _open(Path(directory))
        _append(trails, int(records))
        for trail in trails:
            trail.close()


if __name__ == "__main__":
    main(*sys.argv[1:])
