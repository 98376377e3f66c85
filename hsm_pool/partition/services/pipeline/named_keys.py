"""Looks up keys by name, ignoring case, and adds the name as it is stored to the call's audit record."""

from __future__ import annotations

from hsm_pool.partition.core.commands import VersionReply
from hsm_pool.partition.core.model import ObjectRecord, ObjectVersion
from hsm_pool.partition.core.objects import lifecycle, vaults
from hsm_pool.partition.core.state import View
from hsm_pool.partition.services.pipeline.call import Call, KeyReference


def active_key(call: Call, view: View, key: KeyReference) -> ObjectRecord:
    """Return a key that is not deleted. Raises the errors of ``lifecycle.active_key``."""
    return _add_to_audit(call, lifecycle.active_key(view, key.object_id))


def deleted_key(call: Call, view: View, key: KeyReference) -> ObjectRecord:
    """Return a soft-deleted key. Raises the errors of ``lifecycle.deleted_key``."""
    return _add_to_audit(call, lifecycle.deleted_key(view, key.object_id))


def active_version(call: Call, view: View, key: KeyReference) -> ObjectVersion:
    """Return the referenced version of a key that is not deleted."""
    return lifecycle.version_of(view, active_key(call, view, key), key.version_id)


def version_reply(view: View, version: ObjectVersion) -> VersionReply:
    """Build a reply that contains an object version and the soft-delete settings that apply to it.

    The reply also says whether the object is the backing key or secret of a certificate.
    """
    object_id = version.object_id
    return VersionReply(
        version, vaults.retention_of(view, object_id.vault), lifecycle.managed(view, object_id)
    )


def _add_to_audit(call: Call, found: ObjectRecord) -> ObjectRecord:
    call.record.object_id = found.object_id
    return found
