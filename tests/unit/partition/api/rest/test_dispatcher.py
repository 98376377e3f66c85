"""G7, G8: the handling common to all routes, with real tokens, a real audit log and stub routes."""

from __future__ import annotations

import base64
import json
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import pytest
from joserfc.jwk import ECKey

from hsm_pool import limits
from hsm_pool.cloud.process.server import Issuer, new_key
from hsm_pool.common.settings import Identity, TokenIssuerSettings, TokenSettings
from hsm_pool.errors import BY_REASON, AuditUnavailable, InvalidField, MHSMError
from hsm_pool.partition.api.http.messages import HttpRequest
from hsm_pool.partition.api.rest import errors
from hsm_pool.partition.api.rest.call import Response, RestCall, Route
from hsm_pool.partition.api.rest.challenge import Challenge
from hsm_pool.partition.api.rest.dispatcher import RestDispatcher
from hsm_pool.partition.audit import query
from hsm_pool.partition.audit.log import AuditLog
from hsm_pool.partition.audit.record import HTTP_STATUS
from hsm_pool.partition.observability.calls import CallObserver
from hsm_pool.partition.services.pipeline.bearer_tokens import BearerAuthenticator
from hsm_pool.partition.services.pipeline.load_shedding import CallQueues
from hsm_pool.partition.tokens.issuer_keys import IssuerKeys
from hsm_pool.partition.tokens.verification import TokenVerifier
from tests.support.pipelines import pipeline_without_roles

FREE = "/mhsm.pool.v1.PoolService/GetEvidence"
"""A method that requires no role, so that no state is read."""
CHALLENGE = 'Bearer authorization="https://issuer/tenant", resource="https://{}"'
SECRET = "the value that was quoted"
KEY = new_key()
ISSUER = TokenIssuerSettings(
    "0" * 32, "127.0.0.1:1", "https://issuer", "audience", Identity("/certificate", "/key", "/ca")
)


def _raise(error: Exception) -> Callable[[RestCall], Response]:
    def handle(_: RestCall) -> Response:
        raise error

    return handle


ROUTES = (
    Route("GET", "/echo", FREE, lambda call: Response({"url": call.url("/x", n=1), "n": call.number("n")})),
    Route("POST", "/echo", FREE, lambda call: Response(call.body(), 202, {"Retry-After": "1"})),
    Route("GET", "/brief", FREE, lambda call: Response({"path": call.path})),
    Route(
        "GET", "/page", FREE, lambda call: call.page("/page", [{"wanted": call.parameter("$filter")}], "last")
    ),
    Route("GET", "/confirm", FREE, lambda _: Response({}), get_changes_state=True),
    Route("GET", "/typed", FREE, _raise(InvalidField("the field is wrong", field="f"))),
    Route("GET", "/untyped", FREE, _raise(ValueError(SECRET))),
)


@pytest.fixture
def log(tmp_path: Path) -> Iterator[AuditLog]:
    log = AuditLog(tmp_path / "audit", "spiffe://pool/partition/0", 0, "stop", 64 * 1024 * 1024)
    yield log
    log.close()


@dataclass(frozen=True)
class ParsedResponse:
    """A response with lowercase header names."""

    status: int
    headers: dict[str, str]
    text: str

    @property
    def json(self) -> Any:
        return json.loads(self.text)


@dataclass(frozen=True)
class Client:
    """Sends requests to a dispatcher, with a token by default."""

    dispatcher: RestDispatcher
    token: str

    def ask(self, method: str, path: str, body: bytes = b"", **headers: str) -> ParsedResponse:
        response = self.dispatcher.handle(HttpRequest(method, path, headers, body, "127.0.0.1"))
        return ParsedResponse(
            response.status,
            {name.lower(): value for name, value in response.headers.items()},
            response.body.decode(),
        )

    def call(self, method: str, path: str, body: bytes = b"", host: str = "localhost:8443") -> ParsedResponse:
        return self.ask(method, path, body, authorization=f"Bearer {self.token}", host=host)


class NoDurations:
    """A stub that discards call metrics."""

    def observe(self, method: str, code: str, seconds: float, system: str) -> None:
        """Ignore a call."""


@pytest.fixture
def client(tmp_path: Path, log: AuditLog) -> Client:
    issuer = Issuer(ISSUER, key=KEY)
    (tmp_path / "keys.json").write_text(json.dumps(issuer.key_set()))
    settings = TokenSettings("127.0.0.1:2", "https://issuer", "audience", str(tmp_path / "keys.json"), "")
    authenticator = BearerAuthenticator(TokenVerifier(settings, IssuerKeys(settings.keys, "")))
    pipeline = pipeline_without_roles(log, CallQueues())
    challenge = Challenge("https://issuer/tenant", "https://audience", any_resource=True)
    observer = CallObserver(NoDurations(), None)
    dispatcher = RestDispatcher(
        pipeline, observer, authenticator, challenge, ROUTES, ROUTES, location="uksouth"
    )
    return Client(dispatcher, token(ISSUER, KEY))


def token(settings: TokenIssuerSettings, key: ECKey) -> str:
    token: str = Issuer(settings, key=key).token("alice", [])["access_token"]
    return token


def expired(monkeypatch: pytest.MonkeyPatch) -> str:
    monkeypatch.setattr(limits, "DEVELOPMENT_TOKEN_SECONDS", -limits.TOKEN_SKEW_SECONDS - 1)
    return token(ISSUER, KEY)


def unsigned(_: pytest.MonkeyPatch) -> str:
    header = base64.urlsafe_b64encode(json.dumps({"alg": "none", "kid": KEY.kid}).encode())
    return f"{header.rstrip(b'=').decode()}.{token(ISSUER, KEY).split('.')[1]}."


def recorded(tmp_path: Path) -> list[dict[str, Any]]:
    return [json.loads(line) for _, line in query.records_from(tmp_path / "audit", 0)]


def test_a_route_sees_version_query_body_and_host_as_its_client_does(client: Client) -> None:
    """Covers doubled and trailing slashes, encoded query names (as from JavaScript) and the port."""
    found = client.call("GET", "//echo//?api%2Dversion=2025-07-01&n=7")
    assert found.json == {"url": "https://localhost:8443/x?api-version=2025-07-01&n=1", "n": 7}
    posted = client.call("POST", "/echo?api-version=7.6-preview.2", b'\xef\xbb\xbf{"a": [1]}')
    assert (posted.status, posted.json, posted.headers["retry-after"]) == (202, {"a": [1]}, "1")
    for path, host in (
        ("/echo", "localhost"),
        ("/echo?api-version=8", "localhost"),
        ("/echo?api-version=7.5%0d%0ax: y", "localhost"),
        ("/echo?api-version=7.5&n=-1", "localhost"),
        ("/echo?api-version=7.5" + "&a=1" * 100, "localhost"),
        ("/echo?api-version=7.5", "a/b"),
        ("/echo?api-version=7.5", "a\r\nx: y"),
    ):
        refused = client.call("GET", path, host=host)
        assert (refused.status, refused.json["error"]["code"]) == (400, "BadParameter")


def test_only_successful_responses_of_the_managed_hsm_name_its_region(client: Client) -> None:
    def region(response: ParsedResponse) -> tuple[int, str | None]:
        return response.status, response.headers.get("x-ms-keyvault-region")

    assert region(client.call("GET", "/echo?api-version=7.5")) == (200, "uksouth")
    assert region(client.call("POST", "/echo?api-version=7.5", b"{}")) == (202, "uksouth")
    assert region(client.call("GET", "/typed?api-version=7.5")) == (400, None)
    assert region(client.ask("GET", "/echo?api-version=7.5")) == (401, None)
    assert region(client.call("GET", "/echo?api-version=7.5", host="kv1.vault.azure.net"))[1] is None


def test_next_link_keeps_the_query_parameters(client: Client) -> None:
    """Otherwise later pages would add unwanted items or omit wanted ones, such as pending certificates."""
    first = client.call("GET", "/page?api-version=7.5&$filter=a%20eq%20%27b%26c%27&maxresults=2").json
    path = first["nextLink"].removeprefix("https://localhost:8443")
    second = client.call("GET", path).json
    assert first["value"] == second["value"] == [{"wanted": "a eq 'b&c'"}]
    assert "&maxresults=2" in second["nextLink"]


def test_success_and_error_are_audited_with_the_request_id(client: Client, tmp_path: Path) -> None:
    """G7: x-ms-request-id is the record's correlation id."""
    for path, status in (("/echo", 200), ("/typed", 400)):
        response = client.call("GET", f"{path}?api-version=7.5")
        assert response.status == status
        last = recorded(tmp_path)[-1]
        assert (last["correlationId"], last["httpStatusCode"]) == (
            response.headers["x-ms-request-id"],
            status,
        )
        assert last["identity"].startswith("token/")


def test_inline_response_is_audited_before_it_is_sent(
    client: Client, tmp_path: Path, log: AuditLog, monkeypatch: pytest.MonkeyPatch
) -> None:
    """G7: a batch is audited before any response is sent; if that fails, an error replaces them."""
    monkeypatch.setattr("hsm_pool.partition.api.rest.dispatcher.SHORT_METHODS", {FREE})
    headers = {"authorization": f"Bearer {client.token}", "host": "localhost"}
    request = HttpRequest("GET", "/brief?api-version=7.5", headers, b"", "127.0.0.1")
    for _ in range(2):  # caches the issuer's keys and the token
        assert client.call("GET", "/brief?api-version=7.5").status == 200
    before = len(recorded(tmp_path))
    responses = [client.dispatcher.handle(request, inline=True) for _ in range(3)]
    assert len(recorded(tmp_path)) == before
    assert client.dispatcher.flush_audit() is None
    ids = [response.headers["x-ms-request-id"] for response in responses]
    assert [entry["correlationId"] for entry in recorded(tmp_path)[before:]] == ids

    client.dispatcher.handle(request, inline=True)
    with pytest.MonkeyPatch.context() as patched:
        patched.setattr(log, "append", _raise(AuditUnavailable("the disk is full")))
        instead = client.dispatcher.flush_audit()
    assert instead is not None
    assert instead.status == 503
    assert client.dispatcher.flush_audit() is None, "what was refused is asked for again"


def test_an_unhandled_exception_shows_a_correlation_id_only(client: Client, tmp_path: Path) -> None:
    """G8: the exception's message appears neither in the response nor in the audit log."""
    response = client.call("GET", "/untyped?api-version=7.5")
    assert (response.status, response.json["error"]["code"]) == (500, "InternalError")
    assert SECRET not in response.text
    assert response.headers["x-ms-request-id"] in response.text
    assert SECRET not in json.dumps(recorded(tmp_path))


def test_request_without_a_token_is_challenged_before_routing(client: Client, tmp_path: Path) -> None:
    """The challenge comes first, even for unknown paths, and is not audited."""
    for method, path in (("GET", "/untyped"), ("POST", "/nothing"), ("GET", "/echo?api-version=")):
        response = client.ask(method, path, host="127.0.0.1:8443")
        assert (response.status, response.headers["www-authenticate"]) == (
            401,
            CHALLENGE.format("0.0.1:8443"),
        )
    assert [entry["operationName"] for entry in recorded(tmp_path)] == ["AuditLogCreate"]
    assert client.call("GET", "/nothing").status == 404
    assert client.call("DELETE", "/echo").status == 405


@pytest.mark.parametrize(
    ("host", "path", "has_hint"),
    [
        ("kv1.vault.localhost", "/_mhsm/clock", True),
        ("kv1.vault.localhost", "/nothing", False),
        ("localhost", "/_mhsm/nothing", False),
    ],
)
def test_test_control_on_a_vault_host_says_where_it_is(
    client: Client, host: str, path: str, has_hint: bool
) -> None:
    response = client.call("GET", path, host=host)
    assert response.status == 404
    assert ("are on the Managed HSM's URL" in response.json["error"]["message"]) == has_hint


@pytest.mark.parametrize(
    ("make", "why"),
    [
        (expired, "expired"),
        (lambda _: token(replace(ISSUER, audience="another"), KEY), "another audience"),
        (lambda _: token(replace(ISSUER, issuer="https://another"), KEY), "iss claim must be"),
        (unsigned, "not signed by the configured issuer"),
        (
            lambda _: token(ISSUER, ECKey.generate_key("P-256", {"kid": KEY.kid})),
            "not signed by the configured",
        ),
        (lambda _: token(ISSUER, new_key()), ""),
        (lambda _: "x" * (limits.TOKEN_BYTES_MAX + 1), "too large"),
    ],
    ids=["expired", "audience", "issuer", "alg-none", "foreign-key", "unknown-key", "too-large"],
)
def test_bad_token_gets_azures_401_and_reaches_no_route(
    client: Client, monkeypatch: pytest.MonkeyPatch, make: Callable[[pytest.MonkeyPatch], str], why: str
) -> None:
    """G8: the response has a challenge, so the client gets a new token. The route would return 500."""
    response = replace(client, token=make(monkeypatch)).call("GET", "/untyped?api-version=7.5")
    assert (response.status, response.json["error"]["code"]) == (401, "Unauthorized")
    assert set(response.json["error"]) == {"code", "message"}
    assert why in response.json["error"]["message"]
    assert response.headers["www-authenticate"].startswith("Bearer authorization=")


@pytest.mark.parametrize("kind", BY_REASON.values(), ids=lambda kind: str(kind.reason))
def test_every_typed_error_maps_to_a_response(kind: type[MHSMError]) -> None:
    """G8: the status matches the audit record's, and the code uses Azure's spelling."""
    error = kind.__new__(kind)
    MHSMError.__init__(error, "said")
    body: Any = errors.body_of(error, "0" * 32)
    if error.reason == "DISALLOWED_BY_POLICY":
        assert body["error"].pop("innererror") == {"code": "ForbiddenByGovernancePolicy"}
    assert body == {"error": {"code": body["error"]["code"], "message": f"said (Activity ID: {'0' * 32})"}}
    assert body["error"]["code"].isalnum()
    expected = 403 if error.reason == "KEY_NOT_USABLE" else HTTP_STATUS.get(error.code, 500)
    assert errors.status_of(error) == expected


def test_head_is_rejected_for_a_state_changing_get(client: Client) -> None:
    """G4: a HEAD request must not confirm a download."""
    assert client.call("GET", "/confirm?api-version=7.5").status == 200
    rejected = client.call("HEAD", "/confirm?api-version=7.5")
    assert (rejected.status, rejected.headers["allow"]) == (405, "GET")


@pytest.mark.parametrize(
    ("host", "own", "resource"),
    [
        ("127.0.0.1:8443", True, "0.0.1:8443"),
        ("pool.managedhsm.azure.net", True, "managedhsm.azure.net"),
        ("localhost:8443", True, "audience"),
        ('a.b"\r\nx: y', True, "audience"),
        ("", True, "audience"),
        ("127.0.0.1:8443", False, "audience"),
    ],
)
def test_challenge_names_a_parent_domain_of_the_host_as_resource(host: str, own: bool, resource: str) -> None:
    """Azure's clients compare host and resource by default; Entra ID issues tokens for one resource."""
    challenge = Challenge("https://issuer/tenant", "https://audience", any_resource=own)
    assert challenge(host) == CHALLENGE.format(resource)
