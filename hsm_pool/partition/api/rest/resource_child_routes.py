"""Resource Manager's routes for the secrets and keys of a vault, and for the keys of the Managed HSM.

In a vault, management actions authorize these routes, and data roles and the firewall do not apply. In the
Managed HSM, they need the same local roles as the data plane, and the setting that allows them.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Any, Final

from hsm_pool import limits
from hsm_pool.common.azure import azure_hosts
from hsm_pool.common.azure.resource_ids import ResourceId
from hsm_pool.errors import KeyExists, PermissionDenied, VaultNotFound
from hsm_pool.partition.api.rest import key_documents, resource_documents, resource_lists, secret_documents
from hsm_pool.partition.api.rest import resource_child_documents as documents
from hsm_pool.partition.api.rest.call import Response, RestCall, Route
from hsm_pool.partition.api.rest.compat.contents import with_import_key_expiry
from hsm_pool.partition.api.rest.resource_child_documents import Parent
from hsm_pool.partition.api.rest.resource_documents import GROUP, VAULT
from hsm_pool.partition.core.access import resource_scopes
from hsm_pool.partition.core.access.azure_rbac import Management
from hsm_pool.partition.core.access.azure_role_rules import ChangeRejected
from hsm_pool.partition.core.access.roles import DataAction
from hsm_pool.partition.core.commands import Reply, VersionReply
from hsm_pool.partition.core.model import ObjectVersion, RotationPolicy, VaultRecord
from hsm_pool.partition.core.objects import lifecycle, vaults
from hsm_pool.partition.core.objects.ids import ObjectKind
from hsm_pool.partition.core.state import View
from hsm_pool.partition.services.keys.key_creation import KeyKind
from hsm_pool.partition.services.pipeline import mutations
from hsm_pool.partition.services.pipeline.call import Call, ObjectReference
from hsm_pool.partition.services.pipeline.operations import OPERATIONS
from hsm_pool.partition.services.registry import Services
from hsm_pool.partition.services.vaults.secrets import NewSecret
from hsm_pool.partition.services.vaults.vaults import checked_name

_RESOURCES: Final = "/mhsm.resources.v1.ResourceManager/"
_KEYS: Final = "/mhsm.keys.v1.KeyService/"
_HSM_TYPE: Final = "Microsoft.KeyVault/managedHSMs"
_HSM: Final = f"{GROUP}/providers/{_HSM_TYPE}/<name>"
_DEPLOY: Final = "Microsoft.KeyVault/vaults/deploy/action"
_Handler = Callable[[RestCall], Response]


class ResourceChildRoutes:
    def __init__(self, services: Services) -> None:
        self._services = services

    def routes(self) -> Sequence[Route]:
        secret = f"{VAULT}/secrets/<object>"
        table: list[tuple[str, str, str, _Handler]] = [
            ("GET", f"{VAULT}/secrets", _RESOURCES + "ListSecretResources", self._list_secrets),
            ("GET", secret, _RESOURCES + "GetSecretResource", self._get_secret),
            ("PUT", secret, _RESOURCES + "PutSecretResource", self._put_secret),
            ("PATCH", secret, _RESOURCES + "PatchSecretResource", self._patch_secret),
            ("DELETE", secret, _RESOURCES + "DeleteChildResource", _reject_deletion),
            ("DELETE", f"{VAULT}/keys/<object>", _RESOURCES + "DeleteChildResource", _reject_deletion),
            ("DELETE", f"{_HSM}/keys/<object>", _RESOURCES + "DeleteChildResource", _reject_deletion),
            ("POST", "/_mhsm/deploymentSecret", _RESOURCES + "GetDeploymentSecret", self._deployment_secret),
        ]
        keys: list[tuple[str, str, str, str, _Handler]] = [
            ("GET", "", "ListKeyResources", "ListKeys", self._list_keys),
            ("GET", "/<object>", "GetKeyResource", "GetKey", self._get_key),
            ("PUT", "/<object>", "PutKeyResource", "CreateKey", self._put_key),
            ("GET", "/<object>/versions", "ListKeyResources", "ListKeyVersions", self._list_key_versions),
            ("GET", "/<object>/versions/<version>", "GetKeyResource", "GetKey", self._get_key),
        ]
        for method, path, in_vault, in_hsm, handle in keys:
            table.append((method, f"{VAULT}/keys{path}", _RESOURCES + in_vault, handle))
            table.append((method, f"{_HSM}/keys{path}", _KEYS + in_hsm, handle))
        return [Route(*row) for row in table]

    def _enter(self, request: RestCall) -> tuple[Call, Parent]:
        """Check the request's parent. Return the call to pass to the services, and the parent.

        Raises:
            VaultNotFound: The vault is missing, deleted or in another resource group.
            PermissionDenied: The Managed HSM does not allow requests through Resource Manager.
        """
        call, names = request.call, request.names
        if call.rule.method.startswith(_KEYS):
            self._services.settings.require_key_management_through_arm(call)
            azure_url = f"https://{names['name'].lower()}.{azure_hosts.HSM_DOMAIN}/"
            url = azure_url if resource_documents.is_for_azure_host(request) else request.resource("/")
            hsm = ResourceId.from_segments(request.http.parts, "path").root
            return call, Parent(str(hsm), _HSM_TYPE, url)
        vault = _require(self._services.vaults.get(call, names["name"]).vault, names["group"])
        item, url = resource_documents.item(request, vault), resource_documents.vault_uri(request, vault.name)
        return replace(call, vault=vault.name), Parent(item["id"], item["type"], url, item["location"])

    # -- secrets -------------------------------------------------------------------------

    def _list_secrets(self, request: RestCall) -> Response:
        call, parent = self._enter(request)
        page = self._services.objects.list_objects(call, *_paging(request), ObjectKind.SECRET)
        return resource_lists.page(
            request, [documents.secret(parent, item) for item in page.items], page.last
        )

    def _get_secret(self, request: RestCall) -> Response:
        call, parent = self._enter(request)
        reply = self._services.objects.get(call, _named(request, call, ObjectKind.SECRET))
        return Response(documents.secret(parent, reply))

    def _put_secret(self, request: RestCall) -> Response:
        call, parent = self._enter(request)
        secret, body = _named(request, call, ObjectKind.SECRET), documents.secret_body(request)
        if "value" not in body:
            raise body.field_error("must be set", "value")
        new, value = secret_documents.new_version(secret, body), body.string("value").encode()
        reply = self._services.secrets.set_if_changed(call, secret, value, lambda _: new)
        return Response(documents.secret(parent, reply))

    def _patch_secret(self, request: RestCall) -> Response:
        """Update the latest version's metadata or, if the request has a value, add a version."""
        call, parent = self._enter(request)
        secret, body = _named(request, call, ObjectKind.SECRET), documents.secret_body(request)

        def describe(latest: ObjectVersion | None) -> NewSecret:
            if latest is None:
                raise lifecycle.not_found(secret.object_id)
            return documents.patched_secret(secret, body, latest)

        def render(reply: Reply) -> dict[str, Any]:
            assert isinstance(reply, VersionReply)
            return documents.secret(parent, reply)

        if "value" in body:
            value = body.string("value").encode()
            return Response(render(self._services.secrets.set_if_changed(call, secret, value, describe)))
        attributes, change = secret_documents.parse_update(body)
        return Response(
            self._services.secrets.update(call, secret, attributes, change, request.mutation(render))
        )

    def _deployment_secret(self, request: RestCall) -> Response:
        body, call = request.fields(), request.call
        target = resource_scopes.parse(body.string("vaultId"), "vaultId")
        if target.type.lower() != resource_documents.TYPE.lower() or not resource_scopes.vault_in(target):
            raise body.field_error("must be the resource id of a vault", "vaultId")
        name = call.record.vault = checked_name(target.name)
        # The body names the scope, so the pipeline could not check the roles.
        rule = replace(call.rule, actions=(DataAction.SETTINGS_WRITE,))
        call = replace(call, rule=rule, vault=name, management=Management(_DEPLOY, target))
        secret = call.select_object(
            body.string("secretName"), body.string("secretVersion"), "secretName", ObjectKind.SECRET
        )

        def check(view: View) -> None:
            vault = _require(vaults.vault(view, name), target.group)
            if reason := resource_documents.reason_to_deny_deployments(vault):
                raise PermissionDenied(f"vault {name} denies template deployments: {reason}", action=_DEPLOY)

        _, value = self._services.secrets.get(call, secret, check)
        return Response({"value": value.reveal().decode()})

    # -- keys ----------------------------------------------------------------------------

    def _list_keys(self, request: RestCall) -> Response:
        call, parent = self._enter(request)
        page = self._services.objects.list_objects(call, *_paging(request), ObjectKind.KEY)
        return resource_lists.page(request, [documents.key(parent, item) for item in page.items], page.last)

    def _list_key_versions(self, request: RestCall) -> Response:
        call, parent = self._enter(request)
        page = self._services.objects.list_versions(call, _named(request, call), *_paging(request))
        items = [documents.key(parent, item, as_version=True) for item in page.items]
        return resource_lists.page(request, items, page.last)

    def _get_key(self, request: RestCall) -> Response:
        call, parent = self._enter(request)
        return self._key(request, call, parent, _named(request, call))

    def _key(self, request: RestCall, call: Call, parent: Parent, key: ObjectReference) -> Response:
        reply = self._services.objects.get(call, key)
        call.record.key_version = reply.version.version_id
        if key.version_id:
            return Response(documents.key(parent, reply, as_version=True))
        policy = self._services.keys.rotation_policy(call, key)
        return _key_response(request, parent, reply, policy)

    def _put_key(self, request: RestCall) -> Response:
        """Create a key's first version. An existing key is returned unchanged, as in Azure."""
        call, parent = self._enter(request)
        key, compatibility = _named(request, call), self._services.compatibility
        body = documents.key_body(request)
        with documents.resource_field_names():
            key_type = key_documents.key_type(body)
            kind = KeyKind(
                key_type, key_documents.curve(body, key_type), key_documents.size_bits(body, key_type)
            )
            new = key_documents.new_version(key, body, usage=body)
        policy = documents.rotation_policy(body, in_vault=bool(call.vault))
        new = replace(with_import_key_expiry(new, compatibility), must_not_exist=True, rotation_policy=policy)
        if policy:
            compatibility.authorize(_needing(call, "UpdateKeyRotationPolicy"), key)
        created: list[Reply] = []
        stored = compatibility.stored_object(key.object_id)  # avoids generating a key in vain
        try:
            if stored is None or stored.deleted:
                self._services.key_creation.create(
                    call, new, kind, mutations.without_response(created.append)
                )
                return _key_response(request, parent, created[-1], policy)
        except KeyExists as error:
            if error.metadata.get("state") != "active":
                raise
        return self._key(request, _needing(call, "GetKey"), parent, key)


def _key_response(request: RestCall, parent: Parent, found: Reply, policy: RotationPolicy | None) -> Response:
    assert isinstance(found, VersionReply)
    shown = (
        key_documents.rotation_policy_document(request, found.version.object_id, policy) if policy else None
    )
    return Response(documents.key(parent, found, shown))


def _needing(call: Call, method: str) -> Call:
    """Return a call that needs the local role of another key operation. In a vault, nothing changes."""
    return call if call.vault else replace(call, rule=OPERATIONS[_KEYS + method])


def _require(vault: VaultRecord, group: str) -> VaultRecord:
    if vault.deleted or not resource_scopes.is_in_group(vault, group):
        raise VaultNotFound(f"vault {vault.name} was not found in this resource group")
    return vault


def _named(request: RestCall, call: Call, kind: ObjectKind = ObjectKind.KEY) -> ObjectReference:
    return call.select_object(request.names["object"], request.names.get("version", ""), kind=kind)


def _paging(request: RestCall) -> tuple[int, str]:
    resource_lists.reject_filter(request)
    return resource_lists.top(request, limits.PAGE_SIZE_MAX), request.position()


def _reject_deletion(_: RestCall) -> Response:
    raise ChangeRejected(
        "The operation 'delete' is disallowed on secrets and keys in Resource Manager. Use the data plane.",
        field="name",
        azure_code="DisallowedResourceOperation",
    )
