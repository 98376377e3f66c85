"""Rules for secure wrap keys.

A secure wrap key encrypts newly generated keys. Those keys can be unwrapped only for an environment that
passes attestation.

Source: Azure Key Vault REST API (secure wrap, secure unwrap) and its clients' samples. A secure wrap key
allows only secureWrapKey, secureUnwrapKey and wrapKey, is not exportable and has a release policy. If it also
allowed an ordinary unwrap or decrypt, a caller could obtain the wrapped keys without attestation. These rules
help keep keys secret (guarantee G3).
"""

from __future__ import annotations

from collections.abc import Collection
from typing import Final

from hsm_pool.errors import InvalidField, OperationNotPermitted
from hsm_pool.partition.core.model import KeyOperation, KeyReleasePolicy, ObjectVersion

WRAPPED_KEY_BYTES: Final = 32
"""The size of the generated key that is wrapped: AES-256, as in Azure."""

OPERATIONS: Final = frozenset({KeyOperation.SECURE_WRAP_KEY, KeyOperation.SECURE_UNWRAP_KEY})
_ALLOWED_OPERATIONS: Final = OPERATIONS | {KeyOperation.WRAP_KEY}


def wraps_securely(operations: Collection[KeyOperation]) -> bool:
    return not OPERATIONS.isdisjoint(operations)


def check_new(operations: Collection[KeyOperation], *, exportable: bool) -> None:
    """Check that a new secure wrap key cannot reveal the keys that it wraps, or leave the pool."""
    if not wraps_securely(operations):
        return
    if not _ALLOWED_OPERATIONS.issuperset(operations):
        raise InvalidField(
            "a secure wrap key must have no operations other than secureWrapKey, secureUnwrapKey and wrapKey",
            field="key_operations",
        )
    if exportable:
        raise InvalidField("a secure wrap key cannot be exportable", field="attributes.exportable")


def check_changed(old: Collection[KeyOperation], new: Collection[KeyOperation]) -> None:
    """Validate an update to a version's key operations.

    Raises:
        InvalidField: The update would turn a secure wrap key into an ordinary key or the reverse, or would
            add wrapKey to it.
    """
    if wraps_securely(old) != wraps_securely(new):
        raise InvalidField(
            "an existing key cannot be changed into a secure wrap key, or from one into an ordinary key",
            field="key_operations",
        )
    if wraps_securely(new) and KeyOperation.WRAP_KEY in new and KeyOperation.WRAP_KEY not in old:
        # An environment may rely on the pool having generated every key that this key unwraps.
        raise InvalidField("wrapKey cannot be added to an existing secure wrap key", field="key_operations")
    check_new(new, exportable=False)


def policy_of(version: ObjectVersion) -> KeyReleasePolicy:
    """Return a secure wrap key's release policy, which decides who may receive the keys that it wrapped.

    Raises:
        OperationNotPermitted: The version has no release policy, so it is not a secure wrap key.
    """
    if version.key.release_policy is None:
        raise OperationNotPermitted(
            f"{version.label} is not a secure wrap key",
            version_name=version.resource_name,
            operation=KeyOperation.SECURE_UNWRAP_KEY.name,
        )
    return version.key.release_policy
