"""Record levels: version numbers that say which record types and fields a partition's release supports.

Each partition reports its level when it renews its lease. A feature writes its records only once
``Replica.record_level``, the lowest level in the pool, has reached the feature's level.
"""

from __future__ import annotations

from typing import Final

CURRENT: Final = 4
"""The record level that this release supports."""

VAULTS_AND_EXTERNAL_KEYS: Final = 1
VAULT_AUTHORITIES: Final = 2
"""From this level on, a partition preserves a vault's CA secret when it updates the vault."""
CLIENT_DETAILS: Final = 3
"""From this level on, a partition stores role assignment details, and policies as clients wrote them."""
ROLE_CONDITIONS: Final = 4
TEST_CONTROLS: Final = 4
PAYMENT: Final = 4
