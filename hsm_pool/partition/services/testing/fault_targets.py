"""The operations into which faults can be injected, and the names by which a test selects them."""

from __future__ import annotations

import difflib
from typing import Final

from hsm_pool.errors import InvalidField
from hsm_pool.partition.services.pipeline.operations import OPERATIONS

_OBJECT_PACKAGES: Final = ("/mhsm.keys.", "/mhsm.crypto.", "/mhsm.secrets.", "/mhsm.certificates.")
_MANAGEMENT_PACKAGES: Final = (
    "/mhsm.roles.",
    "/mhsm.vaults.",
    "/mhsm.settings.",
    "/mhsm.backup.",
    "/mhsm.external_keys.",
)
_NAME_LENGTH_MAX: Final = 64

METHODS: Final = frozenset(
    method
    for method, rule in OPERATIONS.items()
    if method.startswith(_OBJECT_PACKAGES + _MANAGEMENT_PACKAGES)
    and len(rule.actions) == 1
    and not rule.polled
)
"""The methods into which faults can be injected.

This allow list excludes the test controls, ceremonies, the audit log, status polls, health checks and all
calls between the pool's own processes. A message of a stream counts as a call of its unary method.
"""

ALL_OPERATIONS: Final = frozenset(OPERATIONS[method].audit_name for method in METHODS)
"""Their names in the audit log."""

OBJECT_OPERATIONS: Final = frozenset(
    OPERATIONS[method].audit_name for method in METHODS if method.startswith(_OBJECT_PACKAGES)
)
"""The audit log names of the operations on keys, secrets and certificates. A fault that names no operations
applies to these.
"""

_AUDIT_NAMES: Final = {
    name.lower(): OPERATIONS[method].audit_name
    for method in METHODS
    for name in (method.rpartition("/")[2], OPERATIONS[method].audit_name)
}


def audit_name(name: str) -> str:
    """Return an operation's name as it appears in the audit log.

    ``name`` may be that name or the gRPC method name, in any letter case.

    Raises:
        InvalidField: The operation is unknown or does not support fault injection.
    """
    wanted = name[:_NAME_LENGTH_MAX].lower()
    if wanted in _AUDIT_NAMES:
        return _AUDIT_NAMES[wanted]
    similar = dict.fromkeys(_AUDIT_NAMES[close] for close in difflib.get_close_matches(wanted, _AUDIT_NAMES))
    raise InvalidField(
        "'operations' may list only operations that support fault injection; use their audit log names, "
        "such as "
        f"{', '.join(similar or ('SecretGet', 'KeySign'))}",
        field="operations",
    )
