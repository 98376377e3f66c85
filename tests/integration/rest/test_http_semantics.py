"""Every HTTP server of the product follows RFC 9110 and RFC 9112 where ordinary clients depend on it."""

from __future__ import annotations

import http.client
import json
import ssl
from collections.abc import Iterator
from contextlib import ExitStack, closing
from dataclasses import dataclass, field
from email.utils import parsedate_to_datetime
from typing import Any
from urllib.parse import urlencode, urlsplit

import pytest
from prometheus_client.parser import text_string_to_metric_families

from hsm_pool.node.provisioning.pki import Authority
from hsm_pool.tools.external_key_manager.server import ExternalKeyManager
from tests.support.rest_client import RestClient

UPGRADE = {"Connection": "Upgrade, HTTP2-Settings", "Upgrade": "h2c", "HTTP2-Settings": "AAEAAEAA"}


@dataclass
class Server:
    """A server, a target for GET, and a target and body for POST; "" where it has none."""

    url: str
    context: ssl.SSLContext | None
    get: str = ""
    post: str = ""
    body: bytes = b""
    headers: dict[str, str] = field(default_factory=dict)

    def connect(self) -> closing[http.client.HTTPConnection]:
        address = urlsplit(self.url).netloc
        if self.context is None:
            return closing(http.client.HTTPConnection(address, timeout=60))
        return closing(http.client.HTTPSConnection(address, timeout=60, context=self.context))

    def send(self, method: str, target: str, body: Any = None, **headers: str) -> tuple[int, Any, bytes]:
        """Send a request; http.client sends a body that is a list in chunks."""
        with self.connect() as connection:
            connection.request(method, target, body, self.headers | headers)
            response = connection.getresponse()
            return response.status, response.headers, response.read()


@pytest.fixture(scope="module")
def servers(api_pool, tmp_path_factory: pytest.TempPathFactory) -> Iterator[dict[str, Server]]:
    connection, client = api_pool.connection, RestClient(api_pool, name="development")
    context = ssl.create_default_context(cafile=connection.client_ca_file)
    rest = connection.rest
    form = {
        "grant_type": "client_credentials",
        "client_id": rest.client_id,
        "client_secret": rest.client_secret,
    }
    authority, identity = Authority("caller"), tmp_path_factory.mktemp("ekm") / "identity.pem"
    identity.write_bytes(b"".join(authority.issue("urn:caller", server=False)))
    assert client.call("POST", "/rng", {"count": 1}).status == 200
    ca = ssl.PEM_cert_to_DER_cert(authority.certificate_pem.decode())
    with ExternalKeyManager({}, [ca], "urn:caller") as manager:
        mutual = ssl.create_default_context(cadata=manager.server_ca_certificate)
        mutual.load_cert_chain(identity)
        yield {
            "rest": Server(
                f"https://localhost:{client.port}",
                context,
                "/keys?api-version=7.5",
                "/rng?api-version=7.5",
                b'{"count": 4}',
                client.authorization | {"Content-Type": "application/json"},
            ),
            "issuer": Server(
                connection.token_issuer["issuer"],
                context,
                "/keys",
                "/adfs/oauth2/token",
                urlencode(form).encode(),
            ),
            "metrics": Server(f"http://{connection.partitions[0].metrics_endpoint}", None, "/metrics"),
            "ekm": Server(f"https://{manager.host}", mutual, "", "/info?api-version=0.1-preview", b"{}"),
        }


@pytest.mark.parametrize("name", ["rest", "issuer", "metrics"])
def test_head_gets_the_headers_of_get_and_no_body(servers, name: str) -> None:
    server = servers[name]
    _, expected, _ = server.send("GET", server.get)
    with server.connect() as connection:
        connection.connect()
        headers = "".join(f"{name}: {value}\r\n" for name, value in server.headers.items())
        connection.send(
            f"HEAD {server.get} HTTP/1.1\r\nHost: h\r\nConnection: close\r\n{headers}\r\n".encode()
        )
        with connection.sock.makefile("rb") as stream:
            status, found, body = stream.readline(), http.client.parse_headers(stream), stream.read()
    assert (status.split()[1], found["Content-Type"], body) == (b"200", expected["Content-Type"], b"")
    assert int(found["Content-Length"]) > 0


@pytest.mark.parametrize(
    ("name", "method", "target", "allowed"),
    [
        ("rest", "DELETE", "/keys", "GET, HEAD"),
        ("rest", "GET", "/rng", "POST"),
        ("rest", "PUT", "/keys/restore/create", "GET, HEAD, PATCH, POST"),
        ("rest", "HEAD", "/securitydomain/upload", "GET, POST"),
        ("rest", "HEAD", "/securitydomain/download/pending", "GET"),
        ("issuer", "GET", "/adfs/oauth2/token", "POST"),
        ("metrics", "POST", "/metrics", "GET, HEAD, OPTIONS"),
        ("ekm", "HEAD", "/info", "POST"),
    ],
)
def test_a_405_has_allow_and_date(servers, name: str, method: str, target: str, allowed: str) -> None:
    status, headers, _ = servers[name].send(method, target)
    assert (status, headers["Allow"]) == (405, allowed)
    assert parsedate_to_datetime(headers["Date"]).tzname() == "UTC"


@pytest.mark.parametrize("form", ["upgrade", "chunked", "upgrade chunked", "absolute"])
@pytest.mark.parametrize("name", ["rest", "issuer", "ekm"])
def test_a_post_succeeds_in_every_form(servers, name: str, form: str) -> None:
    server = servers[name]
    target = server.url + server.post if form == "absolute" else server.post
    body = [server.body[:1], server.body[1:]] if "chunked" in form else server.body
    status, _, content = server.send("POST", target, body, **(UPGRADE if "upgrade" in form else {}))
    assert status == 200, content


@pytest.mark.parametrize("name", ["rest", "issuer", "metrics"])
def test_a_get_may_have_an_absolute_target_and_offer_an_upgrade(servers, name: str) -> None:
    server = servers[name]
    assert server.send("GET", server.url + server.get, **UPGRADE)[0] == 200


@pytest.mark.parametrize("name", ["rest", "ekm"])
def test_deeply_nested_json_is_a_400(servers, name: str) -> None:
    assert servers[name].send("POST", servers[name].post, b"[" * 30_000)[0] == 400


def test_an_unreadable_token_request_is_not_reported_as_a_wrong_secret(servers) -> None:
    status, _, content = servers["issuer"].send("POST", servers["issuer"].post, **{"Content-Length": "x"})
    assert (status, json.loads(content)["error"]) == (400, "invalid_request")


def test_the_issuer_keeps_more_connections_open_than_it_serves_at_once(servers) -> None:
    with ExitStack() as stack:
        for connection in 2 * [stack.enter_context(servers["issuer"].connect()) for _ in range(40)]:
            connection.request("GET", "/keys")
            assert json.load(connection.getresponse())["keys"] and connection.sock


def test_the_issuer_stops_cleanly_while_a_connection_is_idle(make_api_pool) -> None:
    pool = make_api_pool()
    context = ssl.create_default_context(cafile=pool.connection.client_ca_file)
    with Server(pool.connection.token_issuer["issuer"], context).connect() as connection:
        connection.request("GET", "/keys")
        connection.getresponse().read()
        pool._cloud.terminate()
        pool._cloud.join(30)
        assert pool._cloud.exitcode == 0


def test_several_spaces_may_follow_bearer(servers) -> None:
    rest = servers["rest"]
    spaced = rest.headers["Authorization"].replace(" ", "   ") + " "
    assert rest.send("GET", rest.get, Authorization=spaced)[0] == 200


def test_metrics_tell_rest_from_grpc_and_azures_metrics_count_both(api_pool, servers) -> None:
    assert servers["rest"].send("GET", "/deletedkeys?api-version=7.5")[0] == 200
    with api_pool.client(partition=0) as client:
        list(client.list_deleted_keys())
    text = servers["metrics"].send("GET", "/metrics")[2].decode()
    samples = [sample for family in text_string_to_metric_families(text) for sample in family.samples]
    by_system = {
        sample.labels["rpc_system_name"]: sample.value
        for sample in samples
        if sample.name == "rpc_server_call_duration_seconds_count"
        and sample.labels["rpc_method"].endswith("/ListDeletedKeys")
    }
    assert by_system == {"grpc": 1, "http": 1}
    hits = [
        sample.value
        for sample in samples
        if sample.name == "mhsm_service_api_hit_total" and "Deleted" in sample.labels["activity_name"]
    ]
    assert hits == [2]
