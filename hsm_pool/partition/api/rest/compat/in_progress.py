"""Makes a vault's deletions, recoveries, purges and certificate requests take time, as they do on Azure.

Each of these operations starts a transition (:mod:`hsm_pool.partition.services.compat.transitions`): a short
period in which Azure would still be working on the object. During that period most requests for the object
violate a compatibility rule, but polling for completion does not.

If the rule is enforced, a poll during that period reports that the operation is still in progress.
Otherwise, the first poll reports the operation as complete and ends the period. A client that polls before it
uses the object therefore causes no violation.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, Final

from hsm_pool.common.azure import compat_rules
from hsm_pool.errors import DeletedKeyNotFound, MHSMError
from hsm_pool.partition.api.rest import certificate_documents
from hsm_pool.partition.api.rest.call import Response, RestCall, Route
from hsm_pool.partition.api.rest.compat.violations import Violation
from hsm_pool.partition.core.objects import lifecycle
from hsm_pool.partition.core.objects.ids import ObjectId, ObjectKind
from hsm_pool.partition.services.compat.compatibility import Compatibility
from hsm_pool.partition.services.compat.transitions import Phase
from hsm_pool.partition.services.pipeline.call import ObjectReference
from hsm_pool.partition.services.pipeline.operations import OPERATIONS, Load
from hsm_pool.partition.services.registry import Services

_RULES: Final = {
    Phase.DELETING: compat_rules.ASYNC_DELETE,
    Phase.RECOVERING: compat_rules.ASYNC_RECOVER,
    Phase.PURGING: compat_rules.ASYNC_PURGE,
    Phase.ISSUING: compat_rules.ASYNC_ISSUANCE,
}
_STARTS: Final = {"Delete": Phase.DELETING, "RecoverDeleted": Phase.RECOVERING, "PurgeDeleted": Phase.PURGING}
_CREATING: Final = frozenset({"Create", "Import", "Set", "Restore"})
_VERBS: Final = {
    "Create": "created",
    "Import": "imported",
    "Set": "set",
    "Restore": "restored",
    "Update": "updated",
    "Delete": "deleted",
    "RecoverDeleted": "recovered",
    "PurgeDeleted": "purged",
}
_ISSUED_FIELDS: Final = frozenset({"kid", "sid", "x5t", "cer"})


class InProgress:
    """Simulates the delays for the requests of one route. Thread-safe."""

    def __init__(self, services: Services, route: Route, kind: ObjectKind) -> None:
        self._compatibility: Compatibility = services.compatibility
        self._backups = services.backups
        self._kind = kind
        noun = kind.noun.title()
        self._action = route.operation.rpartition("/")[2].replace(f"{noun}s", "").replace(noun, "")
        """The operation without the kind of object, such as GetDeleted."""
        self._is_write = OPERATIONS[route.operation].load is Load.MUTATION
        self._issues = self._action == "Create" and kind is ObjectKind.CERTIFICATE
        self.starts = self._issues or self._action in _STARTS
        """Whether this route starts an operation that is asynchronous on Azure, such as a deletion."""

    def check(self, request: RestCall) -> Iterator[Violation]:
        """Yield a violation if Azure would reject the request because of an unfinished earlier operation."""
        object_id = self._target(request)
        if object_id is None:
            return
        action, phase = self._action, self._compatibility.phase(object_id)
        did = f"{_VERBS.get(action, 'used')} {object_id.label}"
        if phase is Phase.DELETING and action in {*_CREATING, "RecoverDeleted", "PurgeDeleted"}:
            yield _conflict(phase, f"{did} right after deleting it", object_id, "deleted")
        elif phase is Phase.PURGING and action in _CREATING:
            yield _conflict(phase, f"{did} right after purging it", object_id, "deleted")
        elif phase is Phase.RECOVERING and self._is_write:
            yield _conflict(phase, f"{did} right after recovering it", object_id, "recovered")
        elif phase is Phase.RECOVERING and action not in {"Get", "GetDeleted", "ListVersions"}:
            yield _not_found(phase, f"{did} right after recovering it", object_id)
        elif phase is Phase.ISSUING and self._issues:
            yield Violation(_RULES[phase], f"{did} again before it was issued", 409, "Conflict")
        elif (
            self._kind is not ObjectKind.CERTIFICATE
            and not self._is_write
            and self._awaits_first_version(object_id.with_kind(ObjectKind.CERTIFICATE))
        ):
            yield _not_found(Phase.ISSUING, f"{did} before its certificate was issued", object_id)

    def note_failure(self, request: RestCall, error: MHSMError) -> None:
        """End the simulated purge delay of an object once a client has seen that the purge is complete.

        The client sees this when its request to get the deleted object fails with a not-found ``error``.
        """
        if self._action == "GetDeleted" and isinstance(error, DeletedKeyNotFound):
            object_id = self._named(request)
            if self._compatibility.phase(object_id) is Phase.PURGING:
                self._compatibility.set_phase(request.call, object_id, None)

    def start(self, request: RestCall, response: Response) -> None:
        """Start the simulated delay that follows a successful request."""
        if self._issues and response.value and response.value["issuer"]["name"].lower() == "unknown":
            return  # the request really is pending, until a certificate is merged
        phase = Phase.ISSUING if self._issues else _STARTS[self._action]
        self._compatibility.set_phase(request.call, self._named(request), phase)

    def poll(self, request: RestCall, response: Response) -> Response:
        """Adjust the response to a successful read if a simulated operation on the object is unfinished.

        The result is the response that Azure would return before it has finished the operation. For example,
        a list omits an object that is still being recovered.

        Raises:
            MHSMError: The object would not exist yet on Azure.
        """
        document = response.value or {}
        if self._action in {"List", "ListDeleted"}:
            items = [item for item in document["value"] if not self._hides(request, item)]
            return response._replace(value={**document, "value": items})
        if self._action not in {"Get", "GetDeleted", "GetOperation"}:
            return response
        object_id = self._named(request)
        phase = self._compatibility.phase(object_id)
        if phase is None or not self._is_pending(request, object_id, phase):
            return response
        if phase is Phase.DELETING:
            raise DeletedKeyNotFound(f"{object_id.label} is being deleted")
        if phase is not Phase.ISSUING:
            raise lifecycle.not_found(object_id)
        if self._action == "GetOperation":
            return Response(certificate_documents.as_in_progress(document), 200, certificate_documents.POLL)
        if not self._awaits_first_version(object_id):
            return response
        unissued = {name: value for name, value in document.items() if name not in _ISSUED_FIELDS}
        return Response({**unissued, "attributes": {**document["attributes"], "enabled": False}})

    def _is_pending(self, request: RestCall, object_id: ObjectId, phase: Phase) -> bool:
        """Return whether to tell a poller that the operation is still running. If not, end it."""
        if self._compatibility.enforces(_RULES[phase]):
            return True
        self._compatibility.set_phase(request.call, object_id, None)
        return False

    def _hides(self, request: RestCall, item: Mapping[str, Any]) -> bool:
        """Return whether to omit ``item`` from a list response, because Azure would not list it yet."""
        name = (item.get("id") or item["kid"]).rpartition("/")[2]
        object_id = ObjectId(request.call.vault, self._kind, name)
        phase = self._compatibility.phase(object_id)
        if phase is Phase.ISSUING and (
            request.parameter("includePending").lower() == "true" or not self._awaits_first_version(object_id)
        ):
            return False
        return phase is not None and self._is_pending(request, object_id, phase)

    def _awaits_first_version(self, certificate: ObjectId) -> bool:
        if self._compatibility.phase(certificate) is not Phase.ISSUING:
            return False
        record = self._compatibility.stored_object(certificate)
        return record is not None and len(record.version_ids) == 1

    def _target(self, request: RestCall) -> ObjectId | None:
        if self._action != "Restore":
            return self._named(request) if "name" in request.names else None
        self._compatibility.authorize(request.call)  # before the backup is decrypted
        backup = request.fields().base64url("value")
        object_id = self._backups.open_object_backup(backup, request.call.vault).record.object_id
        if object_id.kind is not self._kind:
            return None
        if object_id.kind is ObjectKind.SECRET:  # a role assignment's condition may depend on the name
            self._compatibility.authorize(request.call, ObjectReference(object_id))
        return object_id

    def _named(self, request: RestCall) -> ObjectId:
        """Return the object that the path names. Unlike ``select_object``, leave the audit record alone."""
        return ObjectId(request.call.vault, self._kind, request.names["name"])


def _conflict(phase: Phase, message: str, object_id: ObjectId, participle: str) -> Violation:
    text = f"{object_id.kind.noun.title()} {object_id.name} is currently being {participle}."
    return Violation(_RULES[phase], message, 409, "Conflict", f"ObjectIsBeing{participle.title()}", text)


def _not_found(phase: Phase, message: str, object_id: ObjectId) -> Violation:
    noun = object_id.kind.noun
    text = f"A {noun} with (name/id) {object_id.name} was not found in this key vault."
    return Violation(_RULES[phase], message, 404, f"{noun.title()}NotFound", azure_text=text)
