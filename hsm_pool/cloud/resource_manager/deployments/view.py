"""Translates between template values, which can be secure or placeholders, and the JSON of requests."""

from __future__ import annotations

from functools import partial
from http import HTTPStatus
from typing import Any, Final

from hsm_pool.cloud.documents import Document, DocumentStore
from hsm_pool.cloud.messages import ApiError
from hsm_pool.cloud.resource_manager import marks
from hsm_pool.cloud.resource_manager.deployments import access
from hsm_pool.cloud.resource_manager.deployments.client import Client
from hsm_pool.cloud.resource_manager.providers import subnets
from hsm_pool.cloud.resource_manager.providers.recorded import SCRIPT_TYPE
from hsm_pool.cloud.templates import placeholders
from hsm_pool.cloud.templates.plan import without_nulls
from hsm_pool.cloud.templates.resources import Resource
from hsm_pool.cloud.templates.values import REDACTED, OpenObject, is_secure, mark
from hsm_pool.common.azure import placeholder_text
from hsm_pool.common.azure.resource_ids import ResourceId

_COMPLETE_NAMESPACES: Final = (
    "microsoft.keyvault/",
    "microsoft.managedidentity/",
    "microsoft.authorization/",
    "microsoft.resources/",
)
"""Their resources have all of Azure's properties, so a missing one is a mistake in the template."""
_OBJECT_FIELDS: Final = ("properties", "tags", "identity", "sku")
_NETWORK_RULE_WORDS: Final = (
    "firewallrule",
    "networkacl",
    "networkrule",
    "iprule",
    "securityrule",
    "securityrestriction",
)
_PATHS_LISTED_MAX: Final = 5


class View:
    """The resources as one deployment and its nested deployments see them.

    One thread reads, while others write.
    """

    def __init__(self, client: Client, documents: DocumentStore) -> None:
        self._client, self._documents = client, documents
        self._warn = client.warnings.add_placeholder
        self._cache: dict[str, Document] = {}
        self._skipped: dict[str, placeholders.Origins] = {}
        """The resources that were not deployed because of placeholders, by key."""

    def write(self, resource: Resource, body: Document) -> tuple[int | None, Document]:
        """Deploy a resource. Return the status, or None if a placeholder prevented it, and the resource."""
        target = resource.id
        access.check_policy(resource, body)
        if origins := access.blocking_origins(resource, body):
            return self._skip("AccessNotGranted", target, "It was not deployed", origins)
        body, changes = access.restrict(resource, body)
        for effect, origins in changes:
            self._warn("AccessNotGranted", target, effect, origins)
        try:
            status, state = self._client.put(target, resource.api_version, request_body(body))
            self.save_marks(
                target, {name: item for name, item in body.items() if self._client.masks(target, name)}
            )
        except ApiError as error:
            return self.skip_rejected(error, resource, body)
        finally:
            self.invalidate()
        self._report(resource, body)
        return status, self._present(target, _with_origins(state, body))

    def save_marks(self, target: ResourceId, fields: Document) -> None:
        """Store which of the fields that were just written are secure or placeholders."""
        if marks.are_affected(self._documents, target, fields):
            self._client.change_documents(partial(marks.save, self._documents, target, fields))

    def invalidate(self) -> None:
        """Discard all cached reads. A write can change other resources too, such as its parent."""
        self._cache = {}

    def skip_rejected(self, error: ApiError, resource: Resource, body: Document) -> tuple[None, Document]:
        """Continue without a resource if a placeholder caused its error. Otherwise raise the error."""
        if not (origins := self._causes(error, resource, body)):
            raise error
        return self._skip("ResourceNotDeployed", resource.id, f"It was rejected ({error.code})", origins)

    def group(self, target: ResourceId) -> Document | None:
        """Return a resource group, which a template may read without a role."""
        found = self._client.find(target)
        return found and marks.restore(self._documents, target, found)

    def read(self, target: ResourceId, api_version: str) -> Document:
        """Return a resource that a template refers to, but does not deploy."""
        cache = self._cache  # a concurrent write replaces it, which discards what is read here
        if target.key not in cache:
            try:
                cache[target.key] = self._present(target, self._client.get(target, api_version))
            except ApiError as error:
                if error.response.status != HTTPStatus.NOT_FOUND or not self._may_exist(target, api_version):
                    raise
                cache[target.key] = _unknown_resource(target)
        return cache[target.key]

    def act(self, target: ResourceId, action: str, api_version: str, body: Document | None) -> Any:
        """Return the result of a ``list*`` function."""
        origin, is_complete = f"{action}({_label(target)})", _is_complete(target)
        try:
            result = self._client.post(target, action, api_version, body)
        except ApiError as error:
            if is_complete or error.response.status not in {
                HTTPStatus.NOT_FOUND,
                HTTPStatus.METHOD_NOT_ALLOWED,
            }:
                raise
            self._client.require_action(target, action)
            self.read(target, api_version)
            result = {}
        is_settings = bool(result) and target.key.endswith(
            ("/config/appsettings", "/config/connectionstrings")
        )
        result = mark(self._restore(target if action == "list" else target.child(action), result, origin))
        if not (is_complete or is_settings):
            result = placeholders.incomplete(result, origin, secure=True)
            if not result or placeholders.origins_of(result):
                message = f"Its type is only recorded, so its keys are '{placeholder_text.KEY}'."
                self._client.warn("PlaceholderKeys", target, message)
        return result

    def secret(self, vault_id: str, name: str, version: str, place: str) -> str:
        return self._client.secret(vault_id, name, version, place)

    def _present(self, target: ResourceId, state: Document) -> Document:
        state = self._restore(target, state, _label(target))
        return state if _is_complete(target) else placeholders.incomplete(state, _label(target))

    def _restore(self, target: ResourceId, state: Any, origin: str) -> Any:
        return _without_masks(marks.restore(self._documents, target, state), origin)

    def _may_exist(self, target: ResourceId, api_version: str) -> bool:
        """Return whether Azure could have a resource that is missing here.

        Raises:
            ApiError: Its parent is missing too.
        """
        if self._skipped_origins(target) or self._client.assume_exists(target):
            return True
        is_child = target.parent.root is not None and target.type.lower() != subnets.TYPE.lower()
        if not is_child or _is_complete(target) or not self._client.is_recorded(target):
            return False
        self._client.get(target.parent, api_version)
        message = "It was not deployed. Azure is assumed to create it together with its parent."
        self._client.warn("ChildResourceAssumed", target, message)
        return True

    def _causes(self, error: ApiError, resource: Resource, body: Document) -> placeholders.Origins:
        """Return the placeholders that explain why a request was rejected."""
        if error.response.status not in {HTTPStatus.BAD_REQUEST, HTTPStatus.NOT_FOUND}:
            return ()
        message = str(error).lower()
        # A vault or secret is what the user is testing, so its errors are never reduced to warnings.
        suspects = {} if _is_complete(resource.id) else body
        named = [
            placeholder.origins
            for path, placeholder in placeholders.find(suspects)
            if placeholder_text.contains_placeholder(message)
            or path.removeprefix("properties.").lower() in message
        ]
        return placeholders.merge(*named, resource.id_origins, self._skipped_origins(resource.id.parent))

    def _skipped_origins(self, target: ResourceId) -> placeholders.Origins:
        return placeholders.merge(*(self._skipped.get(scope.key, ()) for scope in target.lineage()))

    def _skip(
        self, code: str, target: ResourceId, effect: str, origins: placeholders.Origins
    ) -> tuple[None, Document]:
        self._warn(code, target, effect, origins)
        self._skipped[target.key] = origins
        return None, _unknown_resource(target)

    def _report(self, resource: Resource, body: Document) -> None:
        paths = [path for path, _ in placeholders.find(body)]
        if resource.id_origins:
            paths.insert(0, "its id")
        if paths:
            is_rule = any(word in f"{resource.type} {paths}".lower() for word in _NETWORK_RULE_WORDS)
            is_routine = self._client.is_recorded(resource.id) and not is_rule
            listed = ", ".join(paths[:_PATHS_LISTED_MAX])
            if len(paths) > _PATHS_LISTED_MAX:
                listed += " and more"
            origins = placeholders.merge(resource.id_origins, placeholders.origins_of(body))
            code = "PlaceholderRecorded" if is_routine else "PlaceholderUsed"
            self._warn(code, resource.id, f"A placeholder was used in {listed}", origins)


def request_body(body: Document) -> Document:
    """Return a body with guesses in place of its placeholders, and without null fields."""
    fields = {
        name: placeholders.guess_as(item, "object" if name.lower() in _OBJECT_FIELDS else "any")
        for name, item in body.items()
    }
    return dict(without_nulls(placeholders.resolve(fields)))


def _is_complete(target: ResourceId) -> bool:
    name = target.type.lower()
    return name.startswith(_COMPLETE_NAMESPACES) and not name.startswith(SCRIPT_TYPE)


def _label(target: ResourceId) -> str:
    return str(target).rpartition("/providers/")[2]


def _unknown_resource(target: ResourceId) -> Document:
    known = {"id": str(target), "name": target.name, "type": target.type}
    return OpenObject(known, _label(target), is_secure=False, complete_fields=())


def _with_origins(state: Any, body: Any) -> Any:
    """Return a resource in which each value is a placeholder if the request's value at its place was."""
    if not (origins := placeholders.origins_of(body)):
        return state
    if isinstance(state, dict) and isinstance(body, dict):
        sent = {name.lower(): item for name, item in body.items()}
        return {name: _with_origins(item, sent.get(name.lower())) for name, item in state.items()}
    if isinstance(state, list) and isinstance(body, list) and len(state) == len(body):
        return list(map(_with_origins, state, body))
    return placeholders.derive(state, origins)


def _without_masks(value: Any, origin: str) -> Any:
    """Replace each ``***`` whose secure value is not stored, for example by an earlier release."""
    if isinstance(value, dict):
        return {name: _without_masks(item, placeholders.extend(origin, name)) for name, item in value.items()}
    if isinstance(value, list):
        return [_without_masks(item, placeholders.extend(origin, index)) for index, item in enumerate(value)]
    return placeholders.opaque(origin) if value == REDACTED and not is_secure(value) else value
