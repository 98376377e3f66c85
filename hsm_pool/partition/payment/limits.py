"""Limits of the Payment HSM."""

from __future__ import annotations

from typing import Final

LMKS_MAX: Final = 10
"""The maximum number of local master keys (LMKs). Their IDs are 00 to 09."""
OFFICERS_REQUIRED: Final = 2
"""The number of officers who must approve a ceremony in which no key components are entered."""
COMPONENTS_MAX: Final = 9
CEREMONY_SECONDS: Final = 3_600
"""How long a ceremony waits for its officers."""
CEREMONIES_KEPT: Final = 16
"""The number of recent ceremonies whose transcripts the pool retains."""
AUTHORIZED_SECONDS_MAX: Final = 12 * 3_600

MESSAGE_BYTES_MAX: Final = 32 * 1024
"""The maximum size of a request, excluding its two-byte length prefix.

The partition closes the connection of a host that sends a longer request.
"""
CONNECTIONS_MAX: Final = 128
"""The maximum number of host connections to one partition. Azure's Payment HSM has the same limit."""
STALLED_SECONDS_MAX: Final = 30.0
"""How long a host may leave a request incomplete or its responses unread."""
