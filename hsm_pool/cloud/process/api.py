"""Serves the simulated Entra ID, Resource Manager and Graph APIs from the cloud process.

This module selects the API by the Host header and authenticates the caller.
"""

from __future__ import annotations

import json
import secrets
import threading
import uuid
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from http import HTTPStatus
from pathlib import Path
from typing import Final

from joserfc.jwk import ECKey

from hsm_pool import limits
from hsm_pool.cloud import documents, internal_errors, resets
from hsm_pool.cloud.blobs import backups, lookup
from hsm_pool.cloud.blobs.appends import Appender
from hsm_pool.cloud.blobs.endpoints import BlobEndpoints
from hsm_pool.cloud.diagnostics import delivery as log_delivery
from hsm_pool.cloud.diagnostics.feed import Feed
from hsm_pool.cloud.graph import federation
from hsm_pool.cloud.graph.api import Graph
from hsm_pool.cloud.messages import ApiError, Request, Response
from hsm_pool.cloud.process.persistent_connections import PersistentHandler
from hsm_pool.cloud.resource_manager import compat, state
from hsm_pool.cloud.resource_manager.deployments.routes import carries_template
from hsm_pool.cloud.resource_manager.encrypted import EncryptedResources
from hsm_pool.cloud.resource_manager.event_grid import delivery
from hsm_pool.cloud.resource_manager.event_grid.webhooks import Webhooks
from hsm_pool.cloud.resource_manager.fields import DEFAULT_LOCATION
from hsm_pool.cloud.resource_manager.first_pool import FirstPool
from hsm_pool.cloud.resource_manager.key_client import KeyClient
from hsm_pool.cloud.resource_manager.policy.assignments import assigned
from hsm_pool.cloud.resource_manager.policy_pools import PolicyPools, send_policy
from hsm_pool.cloud.resource_manager.providers import hsm_connections
from hsm_pool.cloud.resource_manager.providers.identity_blocks import IdentityBlocks
from hsm_pool.cloud.resource_manager.providers.managed_hsms import ManagedHsms
from hsm_pool.cloud.resource_manager.providers.recorded import WrittenTypes
from hsm_pool.cloud.resource_manager.providers.storage_accounts import StorageAccounts
from hsm_pool.cloud.resource_manager.root_keys import RootKeys
from hsm_pool.cloud.resource_manager.service import resource_manager
from hsm_pool.cloud.routing import routes
from hsm_pool.cloud.sign_in.default_sign_in import DefaultSignIn
from hsm_pool.cloud.sign_in.entra import Entra
from hsm_pool.cloud.sign_in.managed_identity import ManagedIdentities
from hsm_pool.cloud.sign_in.private_sign_in import PrivateSignIn
from hsm_pool.cloud.tenant.directory import Directory
from hsm_pool.cloud.tenant.principals import Caller, Principals
from hsm_pool.common.azure import azure_hosts, compat_rules, diagnostic_feed, event_feed, token_audience
from hsm_pool.common.azure.azure_policy import pool_policy
from hsm_pool.common.files.atomic_write import write_atomically
from hsm_pool.common.json_fields import JsonFields
from hsm_pool.common.settings import TokenIssuerSettings
from hsm_pool.data_directory import development_client
from hsm_pool.data_directory.cloud_settings import CA_CERTIFICATE
from hsm_pool.errors import InvalidField

_IDENTITY_CREDENTIALS_PATH: Final = "/identity-credentials"
_DROPPED_SELECTOR_PATH: Final = "/dropped-selector"
RUN_PATHS: Final = (_IDENTITY_CREDENTIALS_PATH, _DROPPED_SELECTOR_PATH, "/recorded-types")
"""The paths, at the cloud process's own URL, that ``mhsm run`` calls with the administrator's certificate."""
_OWN_NAME: Final = "resource-manager"
"""The principal that asks the pool for its latest reset, which needs no role."""
_SECRET_KEY_FILE: Final = "principal-secret"  # noqa: S105 - a file name
_SECRET_KEY_BYTES: Final = 32


class CloudApi:
    """Serves sign-in, Resource Manager and Graph requests. Thread-safe.

    ``directory`` is the cloud process's. ``pool_url`` and ``testing`` describe the first pool.
    """

    def __init__(
        self,
        directory: Path,
        settings: TokenIssuerSettings,
        signing_key: ECKey,
        pool_url: str,
        *,
        testing: bool = False,
    ) -> None:
        self.private_sign_in = PrivateSignIn(directory, signing_key)
        key_file = directory / _SECRET_KEY_FILE
        if not key_file.is_file():
            write_atomically(key_file, secrets.token_bytes(_SECRET_KEY_BYTES))
        secret = development_client.client_secret(directory)
        encryption_key = documents.encryption_key(key_file.read_bytes())
        self._documents = documents.DocumentStore(directory / documents.FILE, encryption_key)
        self.principals = principals = Principals(
            settings.pool_id,
            signing_key,
            key_file.read_bytes(),
            secret,
            development_client_id=development_client.chosen_client_id(directory),
            directory=Directory(self._documents),
        )
        self._identities, self._written = ManagedIdentities(principals, self._documents), WrittenTypes()
        self._default_sign_in = DefaultSignIn(principals, self._identities)
        self._entra, self._graph = Entra(principals, self._default_sign_in), Graph(principals)
        read_routes = partial(routes.read, directory.parent / routes.FILE)
        first = read_routes().first_pool
        resource = state.ManagedHsm(
            name=first.name,
            instance_id="",
            group=state.FIRST_POOL_GROUP,
            location=DEFAULT_LOCATION,
            created_at=first.created_at,
            administrators=tuple(first.administrators),
            retention_days=first.retention_days,
            purge_protection=first.purge_protection,
        )
        store = state.Store(directory / state.FILE)
        hsms = ManagedHsms(store, read_routes, principals.tenant_id, resource)
        first_pool = FirstPool(pool_url, settings.identity.ca_file)
        cloud_ca_file = str(directory.parent / CA_CERTIFICATE)
        send = partial(send_policy, cloud_ca_file, partial(self._own_token, pool_policy.WRITER))
        policy_pools = PolicyPools(directory, self._documents, assigned, store, read_routes, send)
        self._resets = resets.Resets(
            self._documents,
            FirstPool(pool_url, settings.identity.ca_file, resets.TIMEOUT_SECONDS) if testing else None,
            partial(self._own_token, _OWN_NAME),
            policy_pools.sync,
            partial(hsm_connections.restore, self._documents, hsms),
        )
        self.compat = compat.Compatibility(
            read_routes().strict_rules,
            FirstPool(pool_url, settings.identity.ca_file, compat.TIMEOUT_SECONDS),
            partial(self._own_token, compat_rules.REPORTER),
        )
        key_client = KeyClient(principals, first_pool, store, read_routes, cloud_ca_file, testing)
        encrypted = EncryptedResources(
            self._documents,
            RootKeys(self._documents, key_client, self.compat),
            IdentityBlocks(principals.tenant_id, self._documents),
            self._written,
        )
        accounts = StorageAccounts(encrypted)
        self.blobs = BlobEndpoints(
            directory,
            accounts,
            self._documents,
            self._resets,
            principals=principals,
            first_pool=first_pool,
            compat=self.compat,
        )
        self._backups = backups.BackupRouter(
            directory.parent, accounts, store, self._documents, principals, self.compat, self.blobs.port
        )

        def routes_with_blob_ports() -> routes.Routes:
            table = read_routes()
            return replace(table, pool_ports=(*table.pool_ports, *self.blobs.ports()))

        self.deliveries = delivery.Deliveries(
            self._documents,
            directory / delivery.FILE,
            encryption_key,
            pool=FirstPool(pool_url, settings.identity.ca_file, delivery.TIMEOUT_SECONDS),
            token=partial(self._own_token, event_feed.READER),
            catch_up=self._resets.follow,
            webhooks=Webhooks(routes_with_blob_ports),
        )
        self.logs = log_delivery.LogDelivery(
            self._documents,
            directory / log_delivery.FILE,
            encryption_key,
            feed=Feed(read_routes, cloud_ca_file, partial(self._own_token, diagnostic_feed.READER)),
            append=Appender(self.blobs, accounts).append,
            catch_up=self._resets.follow,
        )
        self._resource_manager = resource_manager(
            principals.tenant_id,
            store,
            self._documents,
            hsms,
            first_pool,
            cloud_ca_file,
            self._written,
            self._resets.serve,
            encrypted=encrypted,
            deliveries=self.deliveries,
            logs=self.logs,
            principals=principals,
            compat=self.compat,
            sync_policy=policy_pools.sync,
        )
        policy_pools.resume()
        self.deliveries.resume()
        self.logs.resume()
        if testing:
            watch = partial(hsm_connections.watch, self._documents, hsms, self.follow_resets)
            threading.Thread(target=watch, name="hsm-connections", daemon=True).start()

    def follow_resets(self) -> None:
        with suppress(ApiError, state.StateUnreadable):
            self._resets.follow()

    def handle(self, request: Request, *, tls: bool = True, administrator: bool = False) -> Response:
        """Return the response to a request.

        If ``tls`` is false, serve only the managed identity endpoint and the lookups of blob storage.
        ``administrator`` means that the path is one of ``RUN_PATHS``, and that the caller's certificate has
        been verified.
        """
        try:
            if administrator:
                return self._resets.read(partial(self._serve_run, request))
            if not tls and request.target.startswith(lookup.PATH):
                return self.blobs.locate(request.target.removeprefix(lookup.PATH))
            if not tls and request.target.startswith(backups.PATH):
                return self._resets.serve(request, partial(self._backups.handle, request))
            if not tls:
                return self._resets.read(partial(self._identities.token, request))
            return self._dispatch(request)
        except ApiError as error:
            return error.response
        except InvalidField as error:
            return ApiError(400, "BadRequest", error.message).response
        except state.StateUnreadable as error:
            return ApiError(500, "InternalServerError", str(error)).response
        except Exception as error:  # noqa: BLE001 - its text might quote a secret
            return internal_errors.report(error).response

    def _own_token(self, name: str) -> str:
        audience = f"https://{azure_hosts.RESOURCE_MANAGER}/"
        return self.principals.access_token(self.principals.named(name), audience).value

    def _serve_run(self, request: Request) -> Response:
        body = JsonFields(request.json())
        if request.target == _IDENTITY_CREDENTIALS_PATH:
            name = body.bounded_string("name", limits.IDENTITY_NAME_LENGTH_MAX)
            if body.value.get("as_app"):
                return Response(200, self._identities.app_credentials(name))
            return Response(200, self._identities.credentials(name))
        if request.target == _DROPPED_SELECTOR_PATH:
            run = body.number("since_ms"), body.string("run_id"), body.string("client_id")
            return Response(200, {"possible": self._default_sign_in.may_have_dropped_selector(*run)})
        return Response(200, {"types": self._written.since(body.number("since_ms"))})

    def _dispatch(self, request: Request) -> Response:
        match azure_hosts.normalize(request.headers.get("host", "")):
            case azure_hosts.LOGIN:
                return self._resets.read(partial(self._entra.login, request))
            case azure_hosts.GRAPH:
                handle = partial(self._graph.handle, request, self._authenticate(request))
                response = self._resets.serve(request, handle)
                if message := federation.placeholder_message(request, response):
                    self.compat.report(request, compat_rules.PLACEHOLDER, message)
                return response
            case azure_hosts.RESOURCE_MANAGER:
                is_baseline = request.parts == resets.BASELINE_PATH
                api = self._resets.change_baseline if is_baseline else self._resource_manager.handle
                return self._resets.serve(request, partial(api, request, self._authenticate(request)))
        raise ApiError(421, "MisdirectedRequest", "The Host header does not name a host that is served here.")

    def _authenticate(self, request: Request) -> Caller:
        scheme, _, token = request.headers.get("authorization", "").partition(" ")
        caller = self.principals.caller(token.strip()) if scheme.lower() == "bearer" else None
        authority = f"https://{azure_hosts.LOGIN}/{self.principals.tenant_id}"
        challenge = {"WWW-Authenticate": f'Bearer authorization_uri="{authority}", error="invalid_token"'}
        if caller is None:
            code = "InvalidAuthenticationToken" if scheme else "AuthenticationFailed"
            raise ApiError(
                401, code, f"A valid access token from {azure_hosts.LOGIN} is required.", challenge
            )
        host = azure_hosts.normalize(request.headers["host"])
        if not token_audience.is_for(host, caller.audience):
            is_graph = host == azure_hosts.GRAPH
            code = "InvalidAuthenticationToken" if is_graph else "InvalidAuthenticationTokenAudience"
            message = token_audience.mismatch(caller.audience, f"https://{host}")
            error = ApiError(401, code, "Invalid audience.", challenge)
            self.compat.report(request, compat_rules.TOKEN_AUDIENCE, message, error)
        return caller


class CloudHandler(PersistentHandler):
    def __init__(
        self, api: CloudApi, *arguments: object, tls: bool, network_claims: dict[str, str | bool]
    ) -> None:
        self._api, self._tls, self._network_claims = api, tls, network_claims
        super().__init__(*arguments)  # type: ignore[arg-type]

    @property
    def body_bytes_max(self) -> int:  # type: ignore[override]
        is_template = self._tls and carries_template(self.path)
        return limits.DEPLOYMENT_BYTES_MAX if is_template else limits.REST_BODY_BYTES_MAX

    def allowed_methods(self) -> Sequence[str]:
        """Return the HTTP methods that are accepted on this connection, before the path is considered.

        Each API later rejects a method that the requested path does not support.
        """
        return ("GET", "HEAD", "POST", "PUT", "PATCH", "DELETE") if self._tls else ("GET", "HEAD")

    def serve(self, body: bytes) -> None:
        headers = {name.lower(): value for name, value in self.headers.items()}
        response = self._api.handle(Request(self.command, self.path, headers, body), tls=self._tls)
        is_sign_in = not self._tls or azure_hosts.normalize(headers.get("host", "")) == azure_hosts.LOGIN
        if self._network_claims and is_sign_in:
            self._api.follow_resets()  # a reset may have removed the caller's private endpoint
            response = self._api.private_sign_in.with_claims(response, self._network_claims)
        self._send(response)

    def reject(self, status: HTTPStatus, headers: Iterable[tuple[str, str]] = ()) -> None:
        message = status.description
        if status == HTTPStatus.REQUEST_ENTITY_TOO_LARGE:
            message = f"The request body must not exceed {self.body_bytes_max:,} bytes."
        self._send(ApiError(status, status.phrase.replace(" ", ""), message, dict(headers)).response)

    def _send(self, response: Response) -> None:
        if not self._tls:  # an exposed gateway checks the path of only the first request that it relays
            self.close_connection = True
        headers = {"x-ms-request-id": str(uuid.uuid4()), **response.headers}
        if response.value is not None:
            headers["Content-Type"] = "application/json; charset=utf-8"
        elif response.xml:
            headers["Content-Type"] = "application/xml"
        body = response.xml.encode() if response.value is None else json.dumps(response.value).encode()
        self.respond(response.status, body, headers.items())
