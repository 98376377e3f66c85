"""The blob endpoints: the gateway, the front end and Azurite, with accounts that the test controls."""

from __future__ import annotations

import asyncio
import base64
import http.client
import json
import os
import shutil
import signal
import ssl
import threading
from contextlib import ExitStack, closing
from dataclasses import replace
from datetime import UTC, datetime, timedelta
from http.server import HTTPServer
from pathlib import Path
from types import SimpleNamespace

import pytest
from azure.core.credentials import AccessToken
from azure.core.exceptions import HttpResponseError
from azure.storage.blob import BlobServiceClient, CorsRule, generate_container_sas

from hsm_pool.cloud.blobs import account_files, appends, azurite, emulators, lookup, operations
from hsm_pool.cloud.blobs.access import Access, Account
from hsm_pool.cloud.blobs.endpoints import BlobEndpoints
from hsm_pool.cloud.blobs.probes import QueueProperties
from hsm_pool.cloud.blobs.server import BlobServer
from hsm_pool.cloud.diagnostics import records
from hsm_pool.cloud.gateway import Gateway
from hsm_pool.cloud.isolation.destinations import Destinations
from hsm_pool.cloud.messages import ApiError, Request
from hsm_pool.cloud.resource_manager.compat import Compatibility
from hsm_pool.cloud.resource_manager.providers.storage_accounts import StorageAccounts
from hsm_pool.cloud.routing import routes
from hsm_pool.common.azure.resource_ids import ResourceId
from hsm_pool.common.network.http_requests import RequestHandler
from hsm_pool.data_directory.cloud_settings import (
    BLOB_CA_CERTIFICATE,
    BLOB_CERTIFICATE,
    BLOB_DOMAIN,
    PROBE_CERTIFICATE,
    PROBE_DOMAINS,
)
from hsm_pool.node.provisioning.pki import SHORT_VALIDITY, Authority
from hsm_pool.partition.api.rest.resource_role_definitions import permission_fields
from hsm_pool.partition.core.access.azure_roles import BUILT_IN
from tests.support.file_damage import WAYS, damage
from tests.support.running_pool import until
from tests.unit.cloud.resource_manager import GROUP, Cloud, Findings
from tests.unit.cloud.tenant import Tenant

HOST = f"shop.{BLOB_DOMAIN}"
SCOPE = "/subscription/resourcegroups/g/providers/microsoft.storage/storageaccounts/shop"
REVOKED = "KeyVaultEncryptionKeyNotFound"
EMULATOR_ACCOUNT = "devstoreaccount1"


def new_key():
    return base64.b64encode(os.urandom(64)).decode()


class Storage:
    """The accounts, their key's state and the callers' roles."""

    def __init__(self, directory):
        self.directory, self.error, self.roles = directory, None, []
        self.accounts = {"shop": Account("shop", SCOPE, "first", (new_key(), new_key()))}
        self.principals = Tenant(directory).principals
        self.findings = Findings()
        self.compat = Compatibility((), self.findings, str)
        self.access = Access(self, self.principals, lambda _: self.roles, self.compat)

    def assign(self, role, scope=SCOPE):
        (record,) = (record for record in BUILT_IN.values() if record.role_name == role)
        self.roles = [{"scope": scope, **permission_fields(record.azure)}]

    def find(self, name):
        return self.accounts.get(name)

    def data_ids(self):
        return {account.data_id for account in self.accounts.values()}

    def key_error(self, _name):
        return self.error

    def containers(self, _account):
        return set(), set()

    def record_container(self, *_, exists):
        pass

    def change(self, **fields):
        self.accounts["shop"] = replace(self.accounts["shop"], **fields)

    def token(self, name="development", audience="https://storage.azure.com"):
        return self.principals.access_token(self.principals.named(name), audience).value

    def get_token(self, *_scopes, **_options):
        return AccessToken(self.token(), 2**32)

    def code(self, method, target, headers=()):
        headers = {"host": HOST, "authorization": "SharedKey shop:x", **dict(headers)}
        try:
            self.access.admit(Request(method, target, {k: v for k, v in headers.items() if v is not None}))
        except ApiError as error:
            return error.code
        return None

    def client(self, credential=None, name="shop", service="blob"):
        return BlobServiceClient(
            f"https://{name}.{service}.core.windows.net",
            credential or {"account_name": name, "account_key": self.accounts[name].keys[0]},
            proxies={"https": self.proxy},
            use_env_settings=False,
            connection_verify=str(self.directory / BLOB_CA_CERTIFICATE),
            retry_total=0,
        )


@pytest.fixture
def storage(tmp_path):
    return Storage(tmp_path)


@pytest.fixture
def served(storage, tmp_path):
    authority = Authority("storage", domains=[BLOB_DOMAIN, *PROBE_DOMAINS])
    for name in ("pki", "issuer"):
        (tmp_path / name).mkdir()
    (tmp_path / BLOB_CA_CERTIFICATE).write_bytes(authority.certificate_pem)
    certificate = authority.issue_for_hosts([f"*.{BLOB_DOMAIN}"], SHORT_VALIDITY)
    (tmp_path / "issuer" / BLOB_CERTIFICATE).write_bytes(certificate)
    certificate = authority.issue_for_hosts([f"*.{domain}" for domain in PROBE_DOMAINS], SHORT_VALIDITY)
    (tmp_path / "issuer" / PROBE_CERTIFICATE).write_bytes(certificate)

    class Lookup(RequestHandler):
        def allowed_methods(self):
            return ("GET",)

        def serve(self, _body):
            name = self.path.removeprefix(lookup.PATH)
            if storage.find(name):
                self.respond(200, json.dumps({"port": storage.server.port}).encode(), ())
            else:
                self.respond(500 if name == "broken" else 404, b"", ())

    with ExitStack() as stack:
        storage.server = stack.enter_context(closing(BlobServer(tmp_path / "issuer", storage.access)))
        issuer = stack.enter_context(HTTPServer(("127.0.0.1", 0), Lookup))
        threading.Thread(target=issuer.serve_forever, args=(0.01,)).start()
        stack.callback(issuer.shutdown)
        storage.routes = routes.Routes(issuer.server_port, routes.FirstPool("contoso", 2), 3)
        loop = stack.enter_context(closing(asyncio.new_event_loop()))
        gateway = loop.run_until_complete(
            loop.create_server(Gateway(lambda: storage.routes).protocol, "127.0.0.1", 0)
        )
        stack.callback(gateway.close)
        storage.proxy = f"http://127.0.0.1:{gateway.sockets[0].getsockname()[1]}"
        thread = threading.Thread(target=loop.run_forever)
        thread.start()
        stack.callback(thread.join)
        stack.callback(loop.call_soon_threadsafe, loop.stop)
        yield storage


def failure(call, *arguments, **options):
    with pytest.raises(HttpResponseError) as raised:
        call(*arguments, **options)
    return raised.value.status_code, raised.value.error_code


def open_accounts(storage):
    return storage.server.emulators._open


def child(storage):
    return storage.server.emulators._process._child


def kill_azurite(storage):
    child(storage).send_signal(signal.SIGKILL)
    child(storage).wait(30)


def add_account(storage, name):
    storage.accounts[name] = Account(name, SCOPE.replace("shop", name), name, (new_key(),))
    return storage.client(name=name)


def test_service_properties_are_served_without_azurite(served):
    """The blob client can stand in for a queue client, because these requests are the same."""
    assert not served.client().get_service_properties()["static_website"].enabled
    queues = served.client(service="queue")
    queues.set_service_properties(cors=[CorsRule(["https://example.com"], ["GET"])])
    properties = served.client(served, service="queue").get_service_properties()
    assert properties["cors"][0].allowed_origins == "https://example.com"
    assert properties["analytics_logging"].version == "1.0"
    stranger = served.client({"account_name": "shop", "account_key": new_key()}, service="queue")
    assert failure(stranger.get_service_properties) == (403, "AuthenticationFailed")
    for client in (queues, served.client(service="file")):
        assert failure(client.create_container, "jobs") == (400, "FeatureNotSupported")
    assert not open_accounts(served)


@pytest.mark.parametrize("body", [b"", b"\xff", b"<a/>", b"<!DOCTYPE a><StorageServiceProperties/>"])
def test_malformed_queue_properties_are_rejected(tmp_path, body):
    with pytest.raises(ApiError, match="must be a StorageServiceProperties"):
        QueueProperties(tmp_path).update("first", body)


@pytest.mark.parametrize(
    ("method", "target", "blocked"),
    [
        *((method, "/c/b", True) for method in ("GET", "HEAD", "PUT")),
        *(
            ("PUT", f"/c/b?comp={comp}", True)
            for comp in ("block", "page", "appendblock", "metadata", "tier")
        ),
        ("GET", "/c%2Fb", True),
        ("GET", "/c/b?comp=metadata", True),
        ("GET", "/c/b?comp=unknown", True),
        ("GET", "/c?restype=container&comp=list&include=snapshots%2Cmetadata", True),
        ("GET", "/c?restype=container&comp=list", False),
        ("GET", "/?comp=list&include=metadata", False),
        ("PUT", "/c?restype=container", False),
        ("PUT", "/c/b?comp=lease", False),
        ("DELETE", "/c/b", False),
    ],
)
def test_revocation_blocks_the_operations_that_need_the_key(storage, method, target, blocked):
    assert storage.code(method, target) is None
    storage.error = REVOKED
    assert storage.code(method, target) == (REVOKED if blocked else None)


@pytest.mark.parametrize(
    ("target", "headers", "code"),
    [
        ("/c/b", {"host": f"other.{BLOB_DOMAIN}"}, "ResourceNotFound"),
        ("/c/b", {"authorization": None}, "NoAuthenticationInformation"),
        ("/c/b", {"authorization": "Bearer a.b.c"}, "InvalidAuthenticationInfo"),
        ("/c/b?comp=lease&COMP=block", {}, "InvalidUri"),
        ("/c/b", {"x-http-method": "GET"}, "UnsupportedHeader"),
        ("/c?restype=container", {"x-ms-blob-public-access": "blob"}, "PublicAccessNotPermitted"),
        ("/c/b", {"x-ms-copy-source": f"https://{HOST}/c/a"}, None),
        ("/c/b", {"x-ms-copy-source": f"https://{HOST}/c/a?sig=x"}, "CannotVerifyCopySource"),
        ("/c/b?sig=x", {"x-ms-copy-source": f"https://{HOST}/c/a"}, "CannotVerifyCopySource"),
        ("/c/b", {"x-ms-copy-source": f"https://{HOST}.example.test/c/a"}, "CannotVerifyCopySource"),
    ],
)
def test_requests_that_would_bypass_a_check_are_rejected(storage, target, headers, code):
    assert storage.code("PUT", target, headers) == code


@pytest.mark.parametrize(
    ("service", "advice"),
    [
        ("file", "(but not 3)"),
        ("queue", "(but not 3)"),
        ("table", "azapi_resource."),
        ("dfs", "blob endpoint instead."),
    ],
)
def test_a_service_that_is_not_simulated_has_its_own_advice(storage, service, advice):
    with pytest.raises(ApiError) as raised:
        storage.access.admit(Request("PUT", "/jobs", {"host": f"shop.{service}.core.windows.net"}))
    assert advice in str(raised.value)
    assert ("storage_account_id" in str(raised.value)) == (service in {"file", "queue"})


def test_an_account_can_require_tokens(storage):
    storage.change(allows_shared_key=False)
    assert storage.code("GET", "/c/b") == "KeyBasedAuthenticationNotPermitted"
    assert storage.code("GET", "/c/b?sig=x", {"authorization": None}) == "KeyBasedAuthenticationNotPermitted"
    assert storage.code("GET", "/c/b", {"authorization": f"Bearer {storage.token()}"}) is None
    other = storage.token(audience="https://vault.azure.net")
    assert storage.code("GET", "/c/b", {"authorization": f"Bearer {other}"}) == "InvalidAuthenticationInfo"


@pytest.mark.parametrize(
    ("role", "scope", "allowed"),
    [
        ("Owner", SCOPE, {"create"}),
        ("Storage Blob Data Reader", SCOPE, {"read", "list"}),
        ("Storage Blob Data Contributor", SCOPE, {"read", "list", "write", "delete", "create", "copy"}),
        (
            "Storage Blob Data Owner",
            f"{SCOPE}/blobservices/default/containers/c",
            {"read", "list", "write", "delete"},
        ),
        ("Storage Blob Data Owner", f"{SCOPE}2", set()),
    ],
)
def test_a_token_needs_a_blob_role(storage, role, scope, allowed):
    storage.assign(role, scope)
    token = {"authorization": f"Bearer {storage.token('alice')}"}
    requests = {
        "read": ("GET", "/c/b", token),
        "list": ("GET", "/c?restype=container&comp=list", token),
        "write": ("PUT", "/c/b", token),
        "delete": ("DELETE", "/c/b", token),
        "create": ("PUT", "/d?restype=container", token),
        "copy": ("PUT", "/c/b", {**token, "x-ms-copy-source": f"https://{HOST}/d/a"}),
    }
    assert {name for name, request in requests.items() if storage.code(*request) is None} == allowed


@pytest.mark.parametrize(
    ("method", "target", "headers"),
    [
        ("GET", "/c?restype=container&comp=acl", {}),
        ("PUT", "/c?restype=container&comp=acl", {}),
        ("GET", "/c?restype=container&comp=list&include=metadata%2Ctags", {}),
        ("GET", "/c/b", {"x-ms-if-tags": "k='v'"}),
        ("PUT", "/c/b", {"x-ms-tags": "k=v"}),
        ("PUT", "/c/b?comp=blocklist", {"x-ms-tags": "k=v"}),
    ],
)
def test_acls_and_tags_need_their_own_actions(storage, method, target, headers):
    request = method, target, {**headers, "authorization": f"Bearer {storage.token('alice')}"}
    assert storage.code(*request) == "AuthorizationPermissionMismatch"
    storage.assign("Storage Blob Data Owner")
    assert (storage.code(*request), storage.findings) == (None, [])
    storage.assign("Storage Blob Data Contributor")
    assert (storage.code(*request), storage.findings.rules()) == (None, ["blob-actions"])
    storage.compat.strict_rules = ("blob-actions",)
    assert storage.code(*request) == "AuthorizationPermissionMismatch"


@pytest.mark.full
@pytest.mark.needs("azurite")
def test_the_add_action_creates_and_appends_but_does_not_replace(served):
    served.client().create_container("files")
    served.assign("Storage Blob Data Reader")
    served.roles[0]["dataActions"] = [operations.READ_BLOB, operations.ADD_BLOB]
    served.get_token = lambda *_, **__: AccessToken(served.token("alice"), 2**32)
    files = served.client(served).get_container_client("files")
    blob, log = files.upload_blob("b", b"first", overwrite=True), files.get_blob_client("log")
    log.create_append_blob()
    log.append_block(b"line")
    assert failure(blob.upload_blob, b"second", overwrite=True)[0] == 409
    assert failure(blob.start_copy_from_url, log.url)[0] == 409
    assert failure(blob.set_blob_metadata, {"k": "v"})[0] == 403
    assert blob.download_blob().readall() == b"first"


def test_only_simulated_accounts_are_routed_to_the_pool(served):
    def connect(host, port=443):
        with closing(http.client.HTTPConnection(served.proxy.removeprefix("http://"), timeout=30)) as proxy:
            proxy.request("CONNECT", f"{host}:{port}")
            with proxy.getresponse() as response:
                return response.status if response.status == 200 else response.read().decode()

    assert connect(HOST.upper()) == 200
    assert "port 443 only" in connect(HOST, 80)
    assert f"add --allow-host real.{BLOB_DOMAIN}" in connect(f"real.{BLOB_DOMAIN}")
    assert "check for updates" in connect(routes.AZ_UPDATE_HOST)
    assert "not running" in connect(f"broken.{BLOB_DOMAIN}")


def test_an_isolated_program_resolves_simulated_accounts(served):
    closed, allowing = (Destinations(lambda: served.routes, allowed) for allowed in ((), ("*",)))
    real = f"real.{BLOB_DOMAIN}"
    for destinations in (closed, allowing):
        assert destinations.targets(destinations.resolve(HOST), 443) == [("127.0.0.1", served.server.port)]
    assert allowing.targets(allowing.resolve(real), 443) == [(real, 443)]
    with pytest.raises(routes.Rejected, match="--allow-host"):
        closed.resolve(real)
    with pytest.raises(ConnectionError):
        allowing.targets(allowing.resolve(f"broken.{BLOB_DOMAIN}"), 443)


def test_without_azurite_the_error_says_how_to_get_it(served, monkeypatch):
    monkeypatch.setattr(azurite, "find", lambda: None)
    monkeypatch.setattr(shutil, "which", lambda name: name)
    with pytest.raises(HttpResponseError, match="run mhsm setup --azurite"):
        served.client().get_blob_client("files", "b").upload_blob(bytes(2_000_000))


@pytest.mark.full
@pytest.mark.needs("azurite")
def test_keys_tokens_and_signatures_reach_the_same_blobs(served):
    data, keys = os.urandom(5_000_000), served.accounts["shop"].keys
    files = served.client(served).create_container("files")
    blob = files.upload_blob("a b/ü+", data, metadata={"Key_1": "x", "key1": "y"})
    files.get_blob_client("copy").start_copy_from_url(blob.url)
    expiry = datetime.now(UTC) + timedelta(hours=1)
    signature = generate_container_sas(
        "shop", "files", keys[0], permission="r", expiry=expiry, protocol="https"
    )
    for credential in (*keys, signature):
        read = served.client(credential).get_blob_client("files", "copy").download_blob()
        assert (read.readall(), read.properties.metadata) == (data, {"Key_1": "x", "key1": "y"})
    assert failure(served.client(new_key()).get_blob_client("files", "b").upload_blob, data)[0] == 403
    assert failure(served.client(signature).get_blob_client("files", "b").upload_blob, b"")[0] == 403
    assert failure(files.upload_blob, "copy", data) == (409, "BlobAlreadyExists")

    served.error = REVOKED
    for call in (
        blob.download_blob,
        blob.get_blob_properties,
        lambda: blob.upload_blob(data, overwrite=True),
    ):
        assert failure(call) == (403, REVOKED)
    files.delete_blob("copy")
    assert list(files.list_blob_names(name_starts_with="a b")) == ["a b/ü+"]
    served.error = None
    assert blob.download_blob().readall() == data


@pytest.mark.full
@pytest.mark.needs("azurite")
def test_azurite_has_no_default_account_and_does_not_expose_its_keys(served):
    served.client().create_container("files")
    add_account(served, "other").create_container("files")
    running = open_accounts(served)["first"]
    context = ssl.create_default_context(cafile=served.directory / BLOB_CA_CERTIFICATE)
    context.check_hostname = False
    with closing(http.client.HTTPSConnection("127.0.0.1", running.port, context=context)) as direct:
        for account, status in ((EMULATOR_ACCOUNT, 404), ("other", 404), ("shop", 403)):
            direct.request(
                "GET", f"/{account}?comp=list", headers={"Authorization": f"SharedKey {account}:x"}
            )
            response = direct.getresponse()
            assert (response.status, bool(response.read())) == (status, True)
    exposed = b"".join(
        Path(f"/proc/{child(served).pid}/{name}").read_bytes() for name in ("cmdline", "environ")
    )
    assert served.accounts["shop"].keys[0].encode() not in exposed


@pytest.mark.full
@pytest.mark.needs("azurite")
def test_blobs_last_as_long_as_their_account(served, monkeypatch):
    monkeypatch.setattr(emulators, "_OPEN_ACCOUNTS_MAX", 1)
    old = served.client().create_container("files").upload_blob("b", b"kept")
    other = add_account(served, "other")
    with served.server.emulators.use("first", "shop", served.accounts["shop"].keys):
        assert failure(other.create_container, "files") == (503, "ServerBusy")
    until(lambda: not open_accounts(served)["first"].requests, 30, "the end of the request")
    assert not list(other.list_containers())
    assert set(open_accounts(served)) == {"other"}
    assert not any(
        "/first/" in str(file.resolve()) for file in Path(f"/proc/{child(served).pid}/fd").iterdir()
    )
    del served.accounts["other"]

    assert old.download_blob().readall() == b"kept"
    served.change(keys=(new_key(),))
    assert failure(old.download_blob)[0] == 403
    assert served.client().get_blob_client("files", "b").download_blob().readall() == b"kept"

    served.change(data_id="second")
    assert not list(served.client().list_containers())
    assert [one.name for one in (served.directory / "issuer/blobs").iterdir()] == ["second"]


@pytest.mark.needs("azurite")
def test_acknowledged_changes_survive_a_kill(served):
    """G1: backups reach a simulated account as such writes."""
    files = served.client().create_container("files")
    files.upload_blob("deleted", b"")
    files.delete_blob("deleted")
    blob = files.upload_blob("manifest.json", b"saved")
    kill_azurite(served)
    assert list(files.list_blob_names()) == ["manifest.json"]
    assert blob.download_blob().readall() == b"saved"


@pytest.mark.full
@pytest.mark.needs("azurite")
def test_a_change_that_cannot_be_saved_fails(served):
    files = served.client().create_container("files")
    (served.directory / "issuer/blobs/first" / f"{account_files._BLOB_INDEX}~").mkdir()
    assert failure(files.upload_blob, "b", b"") == (500, "InternalError")


@pytest.mark.full
@pytest.mark.needs("azurite")
def test_accounts_share_a_process_and_do_not_disturb_each_other(served):
    blob = served.client().create_container("files").upload_blob("b", b"kept")
    process = child(served)
    for number in range(6):
        add_account(served, f"logs{number}").create_container("files")
    damaged = add_account(served, "damaged")
    (served.directory / "issuer/blobs/damaged").mkdir()
    (served.directory / "issuer/blobs/damaged" / account_files._BLOB_INDEX).write_text("{")
    assert failure(damaged.create_container, "files") == (500, "InternalError")
    with served.server.emulators._change_lock:  # as while another account opens
        blob.upload_blob(b"changed", overwrite=True)
    assert (child(served), len(open_accounts(served))) == (process, 7)
    assert served.accounts["damaged"].keys[0] not in (served.directory / "issuer/azurite.log").read_text()


@pytest.mark.full
@pytest.mark.needs("azurite")
def test_azurite_exits_without_a_signal_when_its_parent_is_gone(served):
    served.client().create_container("files")
    child(served).stdin.close()
    assert child(served).wait(30) == 0


@pytest.mark.full
@pytest.mark.needs("azurite")
def test_logs_are_durable_and_only_the_newest_hours_are_retained(served, monkeypatch):
    monkeypatch.setattr(appends, "_RETAINED_BLOBS_MAX", 2)
    account_id = f"{GROUP}/providers/Microsoft.Storage/storageAccounts/shop"
    served.change(scope=ResourceId.parse(account_id).key)
    endpoints = SimpleNamespace(find=served.find, key_error=served.key_error, server=lambda: served.server)
    stored = SimpleNamespace(admits=lambda trusted_service: trusted_service)
    appender = appends.Appender(endpoints, SimpleNamespace(account=lambda _: stored))

    def name(vault, hour):
        return records.blob_name(
            records.Resource(f"/vaults/{vault}", ""), datetime(2030, 1, 1, hour, tzinfo=UTC)
        )

    logs = served.client().create_container("logs")
    own = name("kv1", 1).replace("PT1H", "notes")
    logs.upload_blob(own, b"")
    for vault, hour in (("kv12", 1), ("kv1", 1), ("kv1", 2), ("kv1", 3), ("kv1", 0)):
        appender.append(account_id, "logs", name(vault, hour), ["line"])
    kill_azurite(served)
    assert set(logs.list_blob_names()) == {own, name("kv12", 1), *(name("kv1", hour) for hour in (0, 2, 3))}
    assert logs.download_blob(name("kv1", 0)).readall() == b"line\n"


@pytest.mark.full
@pytest.mark.needs("azurite")
def test_resource_manager_and_the_endpoint_share_containers(served, tmp_path):
    cloud, account = Cloud(tmp_path / "issuer"), f"{GROUP}/providers/Microsoft.Storage/storageAccounts/shop"
    containers = f"{account}/blobServices/default/containers"
    for path in (GROUP, account):
        cloud.call("PUT", path, {"location": "westeurope"}).result()
    resets = SimpleNamespace(read=lambda handle: handle())
    unused = dict.fromkeys(("principals", "first_pool", "compat"))
    endpoints = BlobEndpoints(tmp_path, StorageAccounts(cloud.encrypted), cloud.documents, resets, **unused)
    served.access.accounts, served.accounts["shop"] = endpoints, endpoints.find("shop")
    client = served.client()
    files = client.get_container_client("files")

    def manage(name, *methods):
        for method in methods:
            cloud.call(method, f"{containers}/{name}", {}).result()

    def names():
        found = [container.name for container in client.list_containers()]
        assert found == cloud.names(containers)
        return found

    for name in ("files", "$web", "not_valid"):
        manage(name, "PUT")
    files.upload_blob("b", b"kept")
    manage("not_valid", "DELETE")
    manage("files", "PUT")
    cloud.call("DELETE", f"{account}/blobServices/other/containers/files")
    assert failure(served.client(new_key()).delete_container, "files")[0] == 403
    assert (names(), list(files.list_blob_names())) == (["$web", "files"], ["b"])
    cloud.documents.set_baseline()

    files.acquire_lease()
    manage("files", "DELETE", "PUT")
    files.upload_blob("new", b"")
    assert list(files.list_blob_names()) == ["new"]
    manage("files", "DELETE", "PUT")
    assert not list(files.list_blob_names())
    kill_azurite(served)
    assert not list(files.list_blob_names())

    files.delete_container()
    client.create_container("own")
    assert names() == ["$web", "own"]
    manage("files", "PUT")
    manage("own", "DELETE")
    manage("$web", "DELETE")
    assert names() == ["files"]

    cloud.documents.reset("next")
    with pytest.raises(ApiError, match="deleted or reset"):
        endpoints.record_container(served.accounts["shop"], "late", exists=True)
    assert names() == ["$web", "files"]

    for name in ("one", "two", "strict"):
        manage(name, "PUT")
    client.create_container("one").upload_blob("b", b"")
    client.create_container("two")
    assert failure(client.create_container, "two")[0] == 409
    served.compat.strict_rules = ("container-exists",)
    assert failure(client.create_container, "strict")[0] == 409


@pytest.mark.parametrize("operation", ["batch", "userdelegationkey"])
def test_a_token_cannot_be_used_for_requests_that_would_bypass_its_roles(storage, operation):
    headers = {"authorization": f"Bearer {storage.token()}"}
    assert storage.code("POST", f"/?comp={operation}", headers) == "UnsupportedQueryParameter"


def test_a_role_that_only_adds_blobs_cannot_overwrite_one(storage):
    storage.assign("Storage Blob Data Reader")
    storage.roles[0]["dataActions"] = [operations.ADD_BLOB]
    headers = {"host": HOST, "authorization": f"Bearer {storage.token('writer')}"}
    _, replaced = storage.access.admit(Request("PUT", "/logs/today", {**headers, "if-none-match": "other"}))
    assert replaced["if-none-match"] == "*"
    assert storage.code("PUT", "/logs/today?comp=blocklist", headers) == "AuthorizationPermissionMismatch"


@pytest.mark.needs("azurite")
def test_a_damaged_file_of_an_account_is_named(served):
    served.client().create_container("data").upload_blob("report", b"content")
    served.change(keys=(new_key(),))  # the next request opens the account again
    blob = served.client().get_blob_client("data", "report")
    blobs = served.directory / "issuer/blobs"
    files = {file: file.read_bytes() for file in blobs.rglob("*") if file.is_file()}
    assert len(files) == 3
    for file, content in files.items():
        for way in WAYS:
            damage(file, way)
            with pytest.raises(HttpResponseError, match=f"{file} is (missing|damaged). Restore"):
                blob.download_blob()
            file.write_bytes(content)
    assert blob.download_blob().readall() == b"content"

    served.change(keys=(new_key(),))
    shutil.rmtree(blobs)
    assert failure(served.client().create_container, "data") == (400, "BlobDataDamaged")
    served.change(data_id="created-again")
    served.client().create_container("data")
