"""The API versions that Resource Manager advertises for a resource provider's types."""

from __future__ import annotations

from typing import Final

_DEFAULT: Final = "2023-07-01"
_KEY_VAULT: Final = ("2026-12-01", "2026-05-15", "2026-02-01", _DEFAULT)
"""Source: azure-rest-api-specs. Azure retires the versions before 2026-02-01 on 27 February 2027."""


def advertised(namespace: str) -> list[str]:
    """Return the versions with the newest first, as Azure does. Every other version is accepted too."""
    if namespace.lower() == "microsoft.keyvault":
        return list(_KEY_VAULT)
    return [_DEFAULT]
