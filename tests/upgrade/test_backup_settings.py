"""Release 1.8 restores a backup that records its pool's settings, and its own backups still restore."""

from __future__ import annotations

import json

import pytest

from tests.upgrade.released import CURRENT, VERSION_1_8
from tests.upgrade.stored_pool import StoredPool

pytestmark = [pytest.mark.pool, pytest.mark.slow, pytest.mark.full, pytest.mark.timeout(900)]
DOMAIN = "--security-domain officers/security-domain.json"
RESTORE = "mhsm backup restore --from backup --yes --json"
RECOVERY = (
    "mhsm up",
    f"mhsm security-domain upload {DOMAIN} --attempt-output upload.json",
    *(
        f"mhsm security-domain submit-share --yes --attempt upload.json {DOMAIN} "
        f"--officer-key officers/officer-{number}.key"
        for number in (1, 2)
    ),
    f"mhsm backup check --from backup {DOMAIN}",
    "mhsm backup restore-key signer --from backup",
    RESTORE,
    "mhsm crypto verify signer --algorithm ES256 --file message --signature signature",
)


@pytest.mark.parametrize("is_new_backup", [False, True], ids=["from 1.8", "into 1.8"])
def test_a_backup_restores_in_the_other_release(program_of, tmp_path, is_new_backup):
    released = program_of(VERSION_1_8)
    writer, reader = (CURRENT, released) if is_new_backup else (released, CURRENT)
    pool = StoredPool(tmp_path)
    (tmp_path / "message").write_text("signed")
    try:
        writer.commands(
            "mhsm up --activate --purge-protection",
            "mhsm key create signer --type EC --curve P-256",
            "mhsm crypto sign signer --algorithm ES256 --file message --output signature",
            "mhsm backup create --output backup",
            home=tmp_path,
        )
        # The other release's command, with partitions that have not been upgraded or rolled back yet.
        (mixed,) = reader.commands(RESTORE, home=tmp_path)
        assert ("firmware is too old" in mixed.errors) != is_new_backup
        writer.commands("mhsm down", home=tmp_path)
        if not is_new_backup:
            _, routine, _ = CURRENT.commands("mhsm up", RESTORE, "mhsm down", home=tmp_path)
            assert json.loads(routine.output)["exceptions"] == []
        (pool.data / "own-officers").rename(tmp_path / "officers")
        pool.data.rename(tmp_path / "lost")
        *_, restored, _ = reader.commands(*RECOVERY, home=tmp_path)
        if not is_new_backup:
            (unknown,) = json.loads(restored.output)["exceptions"]
            assert "does not record its pool's settings" in unknown
            assert restored.errors.count(unknown) == 1
    finally:
        pool.end()
