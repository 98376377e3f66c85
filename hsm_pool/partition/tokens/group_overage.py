"""Group overage: Entra ID leaves the groups out of a token when the caller is in too many.

Such a token refers to Microsoft Graph for the list of groups, and a partition cannot reach that service.
Roles that are assigned directly to the caller still apply. If access is denied, the error says that roles
assigned to the caller's groups were not considered.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, Final

from hsm_pool.errors import MHSMError, PermissionDenied

EXPLANATION: Final = (
    "Access granted to groups was not considered: the token omits the caller's groups (group overage). "
    "Grant access directly to the caller's object ID, or have the issuer put fewer groups in the token."
)


def is_indicated(claims: Mapping[str, Any]) -> bool:
    """Return whether a token's claims say that Entra ID omitted the caller's groups (group overage)."""
    names = claims.get("_claim_names")
    return (isinstance(names, dict) and "groups" in names) or claims.get("hasgroups") in (True, "true")


def explain(error: MHSMError) -> MHSMError:
    """If ``error`` is an RBAC denial, return a copy that says the token omitted the caller's groups.

    Any other error is returned unchanged.
    """
    if not isinstance(error, PermissionDenied) or "address" in error.metadata:  # a vault's firewall
        return error
    # A new error: the original may be a cached decision that other callers get, too.
    return type(error)(f"{error.message}. {EXPLANATION}", **error.metadata, groups="overage")
