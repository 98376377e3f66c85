"""The REST probe with which the token issuer asks a partition about the administrator's certificate."""

from __future__ import annotations

from enum import StrEnum
from typing import Final

PATH: Final = "/_mhsm/administrator"
PRINCIPAL: Final = "client/administrator"


class RoleState(StrEnum):
    """Whether the certificate may assign roles at "/", which is as powerful as a token for any name."""

    GRANTED = "granted"
    DENIED = "denied"
    NOT_ENFORCED = "not_enforced"
    """The pool is locked or inactive, so it has no readable roles."""
    UNKNOWN = "unknown"
    """The partition cannot read current roles at the moment."""
