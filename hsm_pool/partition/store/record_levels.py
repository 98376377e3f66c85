"""Record levels: version numbers that say which record types and fields a partition's release supports.

Each partition reports its level when it renews its lease. ``Peers.record_level`` is the lowest level of any
partition. A feature may write its records only when that level is high enough, so that every partition can
read them.
"""

from __future__ import annotations

from typing import Final

CURRENT: Final = 12
"""The record level that this release supports."""

VAULTS_AND_EXTERNAL_KEYS: Final = 1
VAULT_AUTHORITIES: Final = 2
"""From this level on, a partition preserves a vault's CA secret when it updates the vault."""
CLIENT_DETAILS: Final = 3
"""From this level on, a partition stores role assignment details, and policies as clients wrote them."""
ROLE_CONDITIONS: Final = 4
TEST_CONTROLS: Final = 4
PAYMENT: Final = 4
EXTENDED_CONDITIONS: Final = 5
"""Below this level, an assignment whose condition has IgnoreCase, sets, NOT and the like grants nothing."""
VAULT_FAILOVER: Final = 6
RESOURCE_MANAGER: Final = 6
"""From this level on, a partition enforces the roles at Resource Manager scopes, and can delay them."""
EVENTS: Final = 6
AZURE_POLICY: Final = 7
EKM_ADMINISTRATOR: Final = 8
"""Below this level, the role EKM Administrator and Azure's names for its data actions grant nothing."""
REGIONS: Final = 9
# Level 10 accepts a renewal within a transaction, which only firmware of 1.3 to 1.6 sends.
FAULT_OCCURRENCES: Final = 11
"""Below this level, a partition ignores an injected fault's ``skip`` and ``name``."""
FAULT_TIMING: Final = 12
"""Below this level, a partition ignores an injected fault's ``response_latency_ms`` and ``hold``."""
