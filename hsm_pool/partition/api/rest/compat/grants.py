"""Azure compatibility checks for grants to an id that is not a principal's object id."""

from __future__ import annotations

import copy
from collections.abc import Iterator
from dataclasses import replace

from hsm_pool.common.azure import compat_rules, directory_ids, microsoft_applications
from hsm_pool.errors import PermissionDenied
from hsm_pool.partition.api.rest.call import RestCall
from hsm_pool.partition.api.rest.compat.violations import Violation
from hsm_pool.partition.core.objects.ids import ObjectKind
from hsm_pool.partition.services.compat.compatibility import Compatibility
from hsm_pool.partition.services.pipeline.call import Call, ObjectReference


def check_assignee(request: RestCall, compatibility: Compatibility) -> Iterator[Violation]:
    """Yield a violation if a Managed HSM's role is assigned to an application instead of its principal."""
    principal_id = request.fields().nested("properties").string("principalId").lower()
    if application := microsoft_applications.BY_ID.get(principal_id):
        mistake = f"the application ID of {application.name}"
    elif directory_ids.is_application_id(principal_id):
        mistake = f"{principal_id}, which is a client ID or an app registration"
    else:
        return
    # For any violation, the guard denies a caller whose role is limited to one key. Azure would not.
    if _allows(compatibility, request.call, None):
        yield Violation(compat_rules.OBJECT_ID, f"assigned a Managed HSM's role to {mistake}", 0)


def check_caller(
    request: RestCall, compatibility: Compatibility, kind: ObjectKind | None
) -> Iterator[Violation]:
    """Yield a violation if one of Microsoft's applications is authorized only through a former id.

    Its token lists its own groups first, and then each former id with that id's groups. The first former id
    is the application id.
    """
    call = request.call
    application = microsoft_applications.BY_ID.get(call.identity.application_id)
    principals = call.identity.principals
    if application is None or application.application_id not in principals[1:] or len(call.rule.actions) != 1:
        return
    target = None
    if kind and "name" in request.names:
        target = request.select_object(kind)

    def allows(*ids: str) -> bool:
        return _allows(compatibility, replace(call, identity=replace(call.identity, principals=ids)), target)

    first_former = principals.index(application.application_id, 1)
    if allows(*principals[:first_former]):
        return
    for holder in principals[first_former:]:
        if allows(holder):
            message = f"called {call.record.name} as {application.name} with a grant to {holder}"
            yield Violation(compat_rules.FORMER_ID, message, 403, "Forbidden", error_type=PermissionDenied)
            return


def _allows(compatibility: Compatibility, call: Call, target: ObjectReference | None) -> bool:
    try:
        # With a copy of the audit record, so that it names only the scopes that the operation checks.
        compatibility.authorize(replace(call, record=copy.copy(call.record)), target)
    except PermissionDenied:
        return False
    return True
