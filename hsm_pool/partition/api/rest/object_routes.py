"""The routes that keys, secrets and certificates have in common: lists, deletion, recovery and backup.

Source: Azure Key Vault REST API, Keys, Secrets, Certificates.
"""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from typing import Any, ClassVar

from hsm_pool.common.azure import compat_rules
from hsm_pool.errors import KeyNotFound
from hsm_pool.partition.api.rest.call import Response, RestCall, Route
from hsm_pool.partition.core.commands import DeletedObjectReply, Reply, VersionReply
from hsm_pool.partition.core.objects.ids import ObjectKind
from hsm_pool.partition.services.pipeline.call import ObjectReference
from hsm_pool.partition.services.pipeline.mutations import Request
from hsm_pool.partition.services.registry import Services
from security_domain.encoding import encode

Document = dict[str, Any]


class ObjectRoutes(ABC):
    _kind: ClassVar[ObjectKind]

    def __init__(self, services: Services) -> None:
        self._objects = services.objects
        self._backups = services.backups
        self._compatibility = services.compatibility

    def routes(self) -> Sequence[Route]:
        names, name = self._kind.value, self._kind.noun.title()
        item_path, deleted = f"/{names}/<name>", f"/deleted{names}/<name>"
        table: tuple[tuple[str, str, str, Callable[[RestCall], Response]], ...] = (
            ("GET", f"/{names}", f"List{name}s", self._list),
            ("GET", f"{item_path}/versions", f"List{name}Versions", self._list_versions),
            ("POST", f"{item_path}/backup", f"Backup{name}", self._backup),
            ("POST", f"/{names}/restore", f"Restore{name}", self._restore),
            ("DELETE", item_path, f"Delete{name}", self._delete),
            ("GET", f"/deleted{names}", f"ListDeleted{name}s", self._list_deleted),
            ("GET", deleted, f"GetDeleted{name}", self._get_deleted),
            ("DELETE", deleted, f"PurgeDeleted{name}", self._purge),
            ("POST", f"{deleted}/recover", f"RecoverDeleted{name}", self._recover),
        )
        return [self._route(method, path, operation, handle) for method, path, operation, handle in table]

    @abstractmethod
    def _bundle(self, request: RestCall, reply: Reply) -> Document:
        """Build the full JSON representation of an object version."""

    @abstractmethod
    def _item(
        self, request: RestCall, found: VersionReply | DeletedObjectReply, *, with_version: bool
    ) -> Document | None:
        """Build the JSON for one object in a list response, or return None to leave the object out."""

    def _route(self, method: str, path: str, operation: str, handle: Callable[[RestCall], Response]) -> Route:
        service = f"/mhsm.{self._kind.value}.v1.{self._kind.noun.title()}Service/"
        return Route(method, path, service + operation, handle)

    def _named(self, request: RestCall) -> ObjectReference:
        return request.select_object(self._kind)

    def _mutation(self, request: RestCall) -> Request[Mapping[str, Any]]:
        return request.mutation(lambda reply: self._document(request, reply))

    def _document(self, request: RestCall, reply: Reply) -> Document:
        document = self._bundle(request, reply)
        return document | _deletion(request, reply) if isinstance(reply, DeletedObjectReply) else document

    def _list(self, request: RestCall) -> Response:
        page = self._objects.list_objects(request.call, request.page_size(), request.position(), self._kind)
        items = [self._item(request, found, with_version=False) for found in page.items]
        return request.page(f"/{self._kind.value}", list(filter(None, items)), page.last)

    def _list_versions(self, request: RestCall) -> Response:
        target = self._named(request)
        by_id = bool(request.call.vault) and self._compatibility.enforces(compat_rules.VERSION_ORDER)
        try:
            page = self._objects.list_versions(
                request.call, target, request.page_size(), request.position(), by_id=by_id
            )
        except KeyNotFound:
            return request.page("", [], "")  # Azure also returns an empty list, and clients rely on it
        items = [self._item(request, found, with_version=True) for found in page.items]
        path = f"/{self._kind.value}/{request.names['name']}/versions"
        return request.page(path, list(filter(None, items)), page.last)

    def _list_deleted(self, request: RestCall) -> Response:
        page = self._objects.list_deleted(request.call, request.page_size(), request.position(), self._kind)
        items = [
            item | _deletion(request, found)
            for found in page.items
            if (item := self._item(request, found, with_version=False))
        ]
        return request.page(f"/deleted{self._kind.value}", items, page.last)

    def _get_deleted(self, request: RestCall) -> Response:
        return Response(
            self._document(request, self._objects.get_deleted(request.call, self._named(request)))
        )

    def _delete(self, request: RestCall) -> Response:
        return Response(self._objects.delete(request.call, self._named(request), self._mutation(request)))

    def _recover(self, request: RestCall) -> Response:
        return Response(self._objects.recover(request.call, self._named(request), self._mutation(request)))

    def _purge(self, request: RestCall) -> Response:
        self._objects.purge(request.call, self._named(request), request.mutation(lambda _: {}))
        return Response(None, 204)

    def _backup(self, request: RestCall) -> Response:
        return Response({"value": encode(self._backups.backup_object(request.call, self._named(request)))})

    def _restore(self, request: RestCall) -> Response:
        backup = request.fields().base64url("value")
        return Response(self._objects.restore(request.call, backup, self._mutation(request), self._kind))


def _deletion(request: RestCall, found: DeletedObjectReply) -> Document:
    """Build the JSON fields specific to a soft-deleted object: recovery ID, deletion date and purge date."""
    prefix = f"/deleted{found.record.object_id.kind.value}/"
    return {
        "deletedDate": found.record.deleted_time_ms // 1000,
        "recoveryId": request.resource(prefix + found.record.object_id.name),
        "scheduledPurgeDate": found.record.scheduled_purge_time_ms // 1000,
    }
