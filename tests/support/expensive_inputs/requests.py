"""The most expensive requests that a partition's parsers work through, for REST and for gRPC.

Each is as large as its limits allow, in the shape that costs its parser the most. Requests beyond a limit are
included where they once were processed before they were counted.
"""

from __future__ import annotations

import copy
import json
from collections.abc import Callable, Iterator
from typing import Any, NamedTuple

from joserfc.jwk import RSAKey

from hsm_pool import limits
from hsm_pool.client.pool import Pool
from hsm_pool.common.secret import SecretBytes
from hsm_pool.errors import InvalidField
from hsm_pool.partition.backup import bundle
from security_domain.encoding import canonical, encode
from tests.fuzz.rest_requests import REQUESTS, VAULT, Request
from tests.support.expensive_inputs import certificates

_BODY_BYTES = limits.REST_BODY_BYTES_MAX - 4096
_EMPTY_OBJECTS = [{}] * (_BODY_BYTES // 3)


class RestInput(NamedTuple):
    request: Request
    status: int
    """Of the expected response, which shows that the request reached its parser."""
    headers: tuple[tuple[str, str], ...] = ()
    chunk_bytes: int = 0
    """If not 0, the body is sent in chunks of this size."""


def _with(name: str, fields: dict[str, Any]) -> Request:
    """Return a valid request with some fields replaced; dots in a name descend into objects."""
    request = REQUESTS[name]
    body = copy.deepcopy(request.body)
    for path, value in fields.items():
        *parents, last = path.split(".")
        holder = body
        for parent in parents:
            holder = holder[parent]
        holder[last] = value
    return request._replace(body=body)


def _certificate_inputs() -> Iterator[tuple[str, RestInput]]:
    subject = certificates.subject()
    yield "subject", RestInput(_with("create certificate", {"policy.x509_props.subject": subject}), 400)
    many_parts = {"x509_props.subject": ",".join(["O=a"] * 50)}
    names = {f"x509_props.sans.{kind}": [f"{n}@a.test" for n in range(1000)] for kind in ("emails", "upns")}
    yield "alternative names of a policy", RestInput(_with("certificate policy", many_parts | names), 200)
    for name, body in certificates.IMPORTS.items():
        status = 400 if name in certificates.REJECTED else 200
        yield f"import: {name}", RestInput(REQUESTS["import certificate"]._replace(body=body()), status)


def _key_inputs() -> Iterator[tuple[str, RestInput]]:
    key = RSAKey.import_key(certificates.largest_rsa_key()).as_dict(private=True)
    without_primes = {name: key[name] for name in ("kty", "n", "e", "d")}
    yield "JWK without its primes", RestInput(_with("import key", {"key": without_primes}), 200)
    conditions = [
        {"claim": "a.b", "equals": number} for number in range(limits.RELEASE_POLICY_CONDITIONS_MAX - 1)
    ]
    policy = {"version": "1.0.0", "anyOf": [{"authority": "https://a.test", "anyOf": conditions}]}
    yield (
        "release policy",
        RestInput(_with("create key", {"release_policy.data": encode(canonical(policy))}), 200),
    )
    actions = REQUESTS["rotation policy"].body["lifetimeActions"] * (limits.REST_BODY_VALUES_MAX // 6)
    yield "rotation policy", RestInput(_with("rotation policy", {"lifetimeActions": actions}), 400)
    snapshot = bundle.Snapshot("p", 1, bytes(32), 1)
    backup = bundle.seal_object_backup(bundle.Domain("p", 1), SecretBytes(bytes(32)), snapshot, b"")
    for name, count in (("key backup", 49_000), ("key backup beyond the limit", _BODY_BYTES // 4 - 1000)):
        crowded = canonical({**json.loads(backup), "parts": [[]] * count})
        yield name, RestInput(Request("POST", "/keys/restore", {"value": encode(crowded)}), 400)


def _list_inputs() -> Iterator[tuple[str, RestInput]]:
    one = REQUESTS["vault"].body["properties"]["accessPolicies"][0]
    one = {**one, "permissions": dict.fromkeys(("keys", "secrets", "certificates"), ["get"] * 16)}
    policies = [
        {**one, "objectId": f"{n:08}{one['objectId'][8:]}"} for n in range(limits.ACCESS_POLICIES_MAX)
    ]
    yield "access policies", RestInput(_with("update vault", {"properties.accessPolicies": policies}), 200)
    yield (
        "list beyond the limit",
        RestInput(_with("rotation policy", {"lifetimeActions": _EMPTY_OBJECTS}), 400),
    )


def _http_inputs() -> Iterator[tuple[str, RestInput]]:
    padded = _with("random bytes", {"padding": " " * 100_000})
    yield "chunks of one byte", RestInput(padded, 200, chunk_bytes=1)
    headers = (("a", ""),) * (limits.REST_HEADER_BYTES_MAX // 8)
    yield "headers", RestInput(REQUESTS["random bytes"], 200, headers)
    path = "/keys" + "/%41" * (limits.REST_HEADER_BYTES_MAX // 5)
    yield "path", RestInput(Request("GET", path, None), 404)
    token = ".".join([encode(b"[" * 370), encode(b"[" * 8000), "AAAA"])
    yield "token", RestInput(REQUESTS["random bytes"], 401, (("Authorization", f"Bearer {token}"),))


def rest_inputs() -> dict[str, RestInput]:
    """Return the REST requests by name; they need the objects of ``rest_requests.prepare``."""
    return dict([*_certificate_inputs(), *_key_inputs(), *_list_inputs(), *_http_inputs()])


def grpc_inputs(client: Pool) -> dict[str, tuple[Callable[[], object], type[Exception]]]:
    """Return gRPC calls by name, each with the error that it ends in."""
    operations = [1] * (limits.REQUEST_BYTES_MAX - 1000)
    policy = {"lifetime_actions": _EMPTY_OBJECTS}
    return {
        "gRPC list": (lambda: client.create_key("k", key_type="EC", key_operations=operations), InvalidField),
        "gRPC policy": (
            lambda: client.update_certificate_policy(f"vaults/{VAULT}/certificates/updated", policy),
            InvalidField,
        ),
    }
