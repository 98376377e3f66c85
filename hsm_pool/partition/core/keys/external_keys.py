"""Keys whose material stays with an external key manager (EKM), and the pool's connection to it.

Source: Azure Key Vault REST API (EkmConnection, ExternalKey) and the EKM Proxy API reference of Azure Managed
HSM. A pool has at most one connection. External keys support only wrap and unwrap.
"""

from __future__ import annotations

import re
from collections.abc import Collection
from dataclasses import replace
from typing import Final

from hsm_pool.errors import (
    ExternalKeyManagerExists,
    ExternalKeyManagerMissing,
    InvalidField,
    OperationNotPermitted,
)
from hsm_pool.partition.core.commands import ChangeExternalKeyManager, ExternalKeyManagerReply
from hsm_pool.partition.core.keys import external_endpoints
from hsm_pool.partition.core.model import (
    EXTERNAL_KEY_MANAGER,
    ExternalKeyManagerRecord,
    KeyOperation,
    KeyPayload,
    ObjectVersion,
)
from hsm_pool.partition.core.state import Changes, View

OPERATIONS: Final = (KeyOperation.WRAP_KEY, KeyOperation.UNWRAP_KEY)
_KEY_ID: Final = re.compile(r"[0-9a-zA-Z-]{1,64}")


def check_key_id(external_key_id: str, field: str) -> None:
    """Validate the id of a key in the external key manager.

    Raises:
        InvalidField: The id is empty, too long or has invalid characters.
    """
    if not _KEY_ID.fullmatch(external_key_id):
        raise InvalidField(
            "external key id must be 1-64 characters from 0-9, a-z, A-Z and hyphen", field=field
        )


def connection(view: View) -> ExternalKeyManagerRecord:
    """Return the pool's external key manager connection.

    Raises:
        ExternalKeyManagerMissing: No connection is configured.
    """
    record = view.get(EXTERNAL_KEY_MANAGER)
    if not isinstance(record, ExternalKeyManagerRecord):
        raise ExternalKeyManagerMissing("the pool has no connection to an external key manager")
    return record


def apply(command: ChangeExternalKeyManager, view: View) -> tuple[ExternalKeyManagerReply, Changes]:
    """Create, replace or delete the external key manager connection.

    Raises:
        ExternalKeyManagerExists: The command creates a connection, but one already exists.
        ExternalKeyManagerMissing: The connection to replace or delete does not exist, or the new connection's
            private endpoint does not exist.
    """
    if command.connection:
        external_endpoints.host_of(view, command.connection)
    if not command.must_exist:
        if view.get(EXTERNAL_KEY_MANAGER) is not None:
            raise ExternalKeyManagerExists("the pool already has a connection to an external key manager")
        assert command.connection
        return ExternalKeyManagerReply(command.connection), {EXTERNAL_KEY_MANAGER: command.connection}
    before = connection(view)
    if command.connection is None:
        return ExternalKeyManagerReply(before), {EXTERNAL_KEY_MANAGER: None}
    # Keep the same client CA, which the external key manager already trusts.
    changed = replace(command.connection, authority_epoch=before.authority_epoch)
    return ExternalKeyManagerReply(changed), {EXTERNAL_KEY_MANAGER: changed}


def check_new(newest: ObjectVersion, external_key_id: str) -> None:
    """Check that a new version's key material is kept in the same place as that of the key's other versions.

    A key must be either entirely in the external key manager or entirely in the pool.

    Args:
        newest: The key's newest version.
        external_key_id: The external id of the new version; "" if its material is stored in the pool.

    Raises:
        OperationNotPermitted: The new version is external and the key is not, or the reverse.
    """
    if bool(newest.key.external_key_id) != bool(external_key_id):
        place = "in the external key manager" if newest.key.external_key_id else "in the pool"
        raise OperationNotPermitted(
            f"key {newest.object_id} is stored {place}, so new versions must be stored there too"
        )


def check_changed(version: ObjectVersion, operations: Collection[KeyOperation]) -> None:
    """Validate an update to a version's key operations.

    Raises:
        InvalidField: The key is external and an operation other than wrap or unwrap is requested.
    """
    if version.key.external_key_id and not set(OPERATIONS).issuperset(operations):
        raise InvalidField(
            "an external key must have only the wrap and unwrap operations", field="key_operations"
        )


def check_stored_in_pool(version: ObjectVersion, what: str) -> None:
    """Check that a version's key material is stored in the pool.

    Args:
        version: The version.
        what: The requested action, as a verb for the error message.

    Raises:
        OperationNotPermitted: The key material is in the external key manager.
    """
    if isinstance(version.payload, KeyPayload) and version.payload.external_key_id:
        raise OperationNotPermitted(
            f"cannot {what} key {version.object_id}: its material is in the external key manager"
        )
