"""Requests with huge lists or deep nesting are rejected before any operation looks at them (G8)."""

from __future__ import annotations

import json
from typing import Any

import pytest
from google.protobuf.message import Message

from hsm_pool import limits
from hsm_pool.common.network.request_bounds import DEPTH_MAX, ITEMS_MAX, VALUES_MAX, load_json
from hsm_pool.errors import InvalidField
from hsm_pool.partition.api.grpc.requests import parse_request
from mhsm.certificates.v1 import certificates_pb2
from mhsm.keys.v1 import keys_pb2
from mhsm.vaults.v1 import vaults_pb2
from tests.fuzz.rest_requests import REQUESTS, VAULT, prepare
from tests.support.in_process.pool import InProcessPool
from tests.support.rest_client import RestClient


@pytest.fixture(scope="module")
def caller(api_pool: InProcessPool) -> RestClient:
    return prepare(api_pool)


def _nested(depth: int) -> Any:
    return json.loads("[" * depth + "]" * depth)


@pytest.mark.parametrize(
    "value",
    [
        _nested(DEPTH_MAX),
        [0] * ITEMS_MAX,
        {"value": "[{," * (limits.SECRET_BYTES_MAX // 3)},
        [{"permissions": dict.fromkeys("abcd", ["permission"] * 16)}] * limits.ACCESS_POLICIES_MAX,
    ],
    ids=["depth", "items", "punctuation in a secret", "access policies"],
)
def test_json_within_the_limits_is_accepted(value: Any) -> None:
    assert load_json(json.dumps(value).encode(), json.loads, "") == value


@pytest.mark.parametrize(
    ("value", "message"),
    [
        (_nested(DEPTH_MAX + 1), "levels deep"),
        ({"list": [0] * (ITEMS_MAX + 1)}, "entries"),
        ([dict.fromkeys(range(ITEMS_MAX + 1))], "entries"),
        ([[0] * 1000] * (VALUES_MAX // 1000), "values"),
    ],
    ids=["depth", "items", "fields", "values"],
)
def test_json_beyond_a_limit_is_rejected(value: Any, message: str) -> None:
    with pytest.raises(InvalidField, match=message):
        load_json(json.dumps(value).encode(), json.loads, "")


@pytest.mark.parametrize(
    ("request_message", "field"),
    [
        (certificates_pb2.SetContactsRequest(contacts=[{}] * (ITEMS_MAX + 1)), "contacts"),
        (keys_pb2.CreateKeyRequest(tags=dict.fromkeys(map(str, range(ITEMS_MAX + 1)), "")), "tags"),
        (
            certificates_pb2.SetIssuerRequest(issuer={"administrators": [{}] * (ITEMS_MAX + 1)}),
            "administrators",
        ),
        (vaults_pb2.UpdateVaultRequest(access_policies=[{"permissions": [""] * 1000}] * 101), "permissions"),
    ],
    ids=["list", "map", "nested list", "values"],
)
def test_a_grpc_request_beyond_a_limit_is_rejected(request_message: Message, field: str) -> None:
    with pytest.raises(InvalidField, match="must have at most") as rejected:
        parse_request(request_message.SerializeToString(), request_message.FromString)
    assert rejected.value.metadata["field"] == field


def test_a_grpc_request_within_the_limits_is_accepted() -> None:
    policies = [{"permissions": ["keys/get"] * 64}] * limits.ACCESS_POLICIES_MAX
    request = vaults_pb2.UpdateVaultRequest(access_policies=policies)
    assert parse_request(request.SerializeToString(), request.FromString) == request


@pytest.mark.parametrize(
    ("name", "fields", "message"),
    [
        ("update vault", {"properties": {"sku": {"name": _nested(300)}}}, "levels deep"),
        ("issuer", {"org_details": {"admin_details": [{}] * (ITEMS_MAX + 1)}}, "entries"),
        ("contacts", {"contacts": [{}] * VALUES_MAX}, "values"),
    ],
)
def test_a_rest_request_beyond_a_limit_is_a_400(
    caller: RestClient, name: str, fields: dict[str, Any], message: str
) -> None:
    request = REQUESTS[name]
    reply = caller.call(request.method, request.path, {**request.body, **fields}, Host=request.host)
    assert (reply.status, message in reply.value["error"]["message"]) == (400, True), reply.value


@pytest.mark.usefixtures("caller")
def test_a_policy_over_grpc_has_the_same_limits(api_pool: InProcessPool) -> None:
    policy = {"platformManaged": {"metadata": {"deep": _nested(300)}}}
    with api_pool.client("administrator") as client, pytest.raises(InvalidField, match="levels deep"):
        client.update_certificate_policy(f"vaults/{VAULT}/certificates/updated", policy)
