"""The steps that findings share with each other, and with the errors of other commands."""

from __future__ import annotations

from dataclasses import replace
from typing import Final

from hsm_pool.client.command_lines import words
from hsm_pool.status.findings import Manual, Step

BACK_UP: Final = Step(words("mhsm backup create --output DIRECTORY"), manual=Manual.FILES)
RECOVER: Final = Step(
    words("mhsm help recovery"),
    "keep all data directories, and recover the pool in a new one, from a backup",
    manual=Manual.OFFICERS,
    discards_data=True,
)
CEREMONY_STATUS: Final = Step(words("mhsm security-domain status"), manual=Manual.OFFICERS)
DOWNLOAD: Final = (
    Step(
        words(
            "mhsm security-domain download --required 2 --output security-domain.json "
            "--attempt-output activation.json --officer FILE --officer FILE --officer FILE"
        ),
        manual=Manual.OFFICERS,
    ),
    Step(
        words("mhsm security-domain upload --security-domain FILE --attempt-output attempt.json"),
        "to recover a lost pool, do not download a new security domain; use the lost pool's file:",
        manual=Manual.OFFICERS,
    ),
)
UPLOAD_FOR_DISK: Final = Step(
    words("mhsm security-domain upload --security-domain FILE --attempt-output recovery.json"),
    "a quorum of the lost pool's officers must approve the recovery of its disk:",
    manual=Manual.OFFICERS,
)
POLL: Final = Step(
    text="poll the download: GET /securitydomain/download/pending at any partition (mhsm help azure)",
    manual=Manual.OFFICERS,
)
"""After a download over REST, that poll activates the pool. No command sends it."""
NEW_BACKUP_KEY: Final = (
    Step(
        words(
            "mhsm security-domain new-generation --required QUORUM --output generation.json "
            "--officer CERTIFICATE..."
        ),
        manual=Manual.OFFICERS,
    ),
    replace(
        BACK_UP, text="then take a new backup, and keep the old security-domain file for the earlier ones"
    ),
)
