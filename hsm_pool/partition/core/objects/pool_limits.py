"""Pool capacity limits. They are chosen at pool creation and stored, so all partitions agree on them."""

from __future__ import annotations

from collections.abc import Iterable

from hsm_pool import limits
from hsm_pool.errors import LimitExceeded
from hsm_pool.partition.core.model import REGION, Record, stored_bytes
from hsm_pool.partition.core.objects.ids import ObjectId
from hsm_pool.partition.core.state import Changes, View, pool_record


def check_objects(view: View, added: int = 1, vault: str = "") -> None:
    """Raise LimitExceeded unless ``added`` more objects fit in ``vault``, or in the Managed HSM for ""."""
    if vault:
        if view.object_count(vault) + added > limits.VAULT_OBJECTS_MAX:
            raise LimitExceeded(
                f"vault {vault} can hold at most {limits.VAULT_OBJECTS_MAX} objects", limit="keys"
            )
        return
    maximum = pool_record(view).keys_max or limits.KEYS_MAX
    if view.object_count("") + added > maximum:
        raise LimitExceeded(
            f"the pool can hold at most {maximum} keys, soft-deleted ones included", limit="keys"
        )


def versions_max(view: View, object_id: ObjectId) -> int:
    if object_id.vault:
        return limits.VAULT_VERSIONS_MAX
    return pool_record(view).versions_per_key_max or limits.VERSIONS_PER_KEY_MAX


def check_versions(view: View, object_id: ObjectId, versions: int) -> None:
    maximum = versions_max(view, object_id)
    if versions > maximum:
        raise LimitExceeded(
            f"{object_id.label} can have at most {maximum} versions, and versions cannot be deleted: "
            f"create another {object_id.kind.noun}",
            limit="versions",
        )


def check_bytes(view: View, changes: Changes) -> None:
    """Raise LimitExceeded if ``changes`` would increase the stored objects beyond the storage limit."""
    if _exceeds_limit(view, changes, limits.KEYS_BYTES_MAX, "key", "version"):
        raise LimitExceeded(
            f"a pool's objects must not exceed {limits.KEYS_BYTES_MAX >> 20} MiB in total: "
            "delete and purge unused objects"
        )


def check_staged_bytes(view: View, changes: Changes) -> None:
    """Raise LimitExceeded if the records that a full restore has staged would exceed their size limit."""
    if _exceeds_limit(view, changes, limits.STAGED_BYTES_MAX, "staged"):
        raise LimitExceeded("the backup exceeds the pool's storage limit")


def check_restored(view: View, keys: int) -> None:
    """Check that the number of Managed HSM keys in a full backup is within this pool's key limit.

    The pool's existing keys are not counted, because the restore replaces them. A pool with the highest
    possible limit accepts any number: only a merge of two regions exceeds it, and that must be recoverable.
    """
    if 0 < pool_record(view).keys_max < limits.KEYS_MAX:
        check_objects(view, keys - view.object_count(""))


def check_restored_versions(view: View, object_id: ObjectId, versions: int) -> None:
    """Like :func:`check_versions`, but accept a key whose excess may come from a merge of two regions."""
    may_be_merged = view.get(REGION) or versions_max(view, object_id) == limits.VERSIONS_PER_KEY_MAX
    if object_id.vault or not may_be_merged:
        check_versions(view, object_id, versions)


def check_backup(object_id: ObjectId, records: Iterable[Record]) -> None:
    """Check that the backup of one object is small enough to be restored in a single transaction."""
    if sum(map(stored_bytes, records)) > limits.TRANSACTION_BYTES_MAX - limits.CERTIFICATE_BYTES_MAX:
        raise LimitExceeded(
            f"{object_id.label} has too many versions to back up individually: take a full backup"
        )


def _exceeds_limit(view: View, changes: Changes, bytes_max: int, *kinds: str) -> bool:
    growth = 0
    for name, record in changes.items():
        before = view.get(name)
        if name[0] in kinds:
            growth += stored_bytes(record) - stored_bytes(before)
    return growth > 0 and view.bytes_held(*kinds) + growth > bytes_max
