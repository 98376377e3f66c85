"""Google's API conventions hold on every client-facing service. The descriptors decide what is checked."""

from __future__ import annotations

import base64
import json
import re
from collections.abc import Iterator
from typing import Any

import pytest
from google.protobuf.descriptor import Descriptor, FieldDescriptor

from hsm_pool import errors, limits
from hsm_pool.common.keys.algorithms import ALGORITHMS
from hsm_pool.common.keys.key_kinds import Curve, KeyOperation, KeyType, contract_name
from mhsm.crypto.v1 import crypto_pb2
from mhsm.keys.v1 import keys_pb2
from tests.selection import default_cases
from tests.support.rest_client import RestClient
from tests.support.stock_client import METHODS, Rejected, StockClient, request_of

pytestmark = pytest.mark.exhaustive


def b64(value: bytes) -> str:
    return base64.b64encode(value).decode()


VAULT = "conventions"
KEY, SECRET = "keys/ec", f"vaults/{VAULT}/secrets/one"
CERTIFICATE, ISSUER = f"vaults/{VAULT}/certificates/web", f"vaults/{VAULT}/issuers/own"
PENDING = f"vaults/{VAULT}/certificates/pending"
EC = {"key_type": "KEY_TYPE_EC", "curve": "CURVE_P256"}
AES = {"key_type": "KEY_TYPE_OCT", "size_bits": 256}
POLICY = {"x509_props": {"subject": "CN=example.com"}, "key_props": {"kty": "EC"}}
SELF_SIGNED = json.dumps(POLICY | {"issuer": {"name": "Self"}})
TIMES = {"not_before": "2020-01-01T00:00:00Z", "expires": "2090-01-01T00:00:00Z"}


def release_policy(authority: str) -> dict[str, str]:
    rule = {"authority": authority, "allOf": [{"claim": "c", "equals": 1}]}
    data = b64(json.dumps({"version": "1.0.0", "anyOf": [rule]}).encode())
    return {"content_type": "application/json; charset=utf-8", "data": data}


@pytest.fixture(scope="module")
def call(api_pool) -> Iterator[StockClient]:
    with StockClient(api_pool) as client:
        client("CreateVault", name=VAULT, administrators=["client/application"])
        client("CreateVault", name="updated")
        client("CreateVault", name="bad-values")
        client("CreateKey", key_id="ec", **EC)
        client("CreateKey", key_id="aes", **AES)
        exportable = {"attributes": {"exportable": True}, "release_policy": release_policy("a")}
        client("CreateKey", key_id="exportable", **AES, **exportable)
        client("SetSecret", name=SECRET)
        client("CreateCertificate", name=CERTIFICATE, policy_json=SELF_SIGNED)
        client("CreateCertificate", name=PENDING, policy_json=json.dumps(POLICY))
        client("SetIssuer", issuer={"name": ISSUER})
        client("SetIssuer", issuer={"name": f"{ISSUER}2"})
        yield client


def fields_of(method: str) -> dict[str, FieldDescriptor]:
    return dict(METHODS[method].input_type.fields_by_name)


def target(method: str) -> dict[str, Any]:
    """Return the fields that make a request refer to an object of the fixture."""
    names = {"Secret": SECRET, "Certificate": CERTIFICATE, "Issuer": ISSUER, "Vault": VAULT, "Key": KEY}
    name = next((name for word, name in names.items() if word in method), KEY)
    chosen = {"name": name, "vault": "" if name == KEY and "Contacts" not in method else VAULT, "scope": "/"}
    return {field: value for field, value in chosen.items() if field in fields_of(method)}


# -- pages -------------------------------------------------------------------------------


@pytest.fixture(scope="module")
def paged(call) -> str:
    """Return a vault in which every list has at least two items."""
    call("CreateVault", name="paged", administrators=["client/application"])
    for name in ("twice", "twice", "once", "deleted", "deleted2"):
        call("CreateKey", vault="paged", key_id=f"k{name}", **EC)
        call("SetSecret", name=f"vaults/paged/secrets/s{name}")
        call("CreateCertificate", name=f"vaults/paged/certificates/c{name}", policy_json=SELF_SIGNED)
        for kind in ("Key", "Secret", "Certificate") if name.startswith("deleted") else ():
            call(f"Delete{kind}", name=f"vaults/paged/{kind.lower()}s/{kind[0].lower()}{name}")
    return "paged"


@pytest.mark.parametrize("method", [name for name in METHODS if "page_size" in fields_of(name)])
def test_every_list_lowers_a_page_size_above_the_maximum(call, paged, method, monkeypatch):
    for limit in ("PAGE_SIZE_MAX", "AUDIT_PAGE_RECORDS_MAX"):
        monkeypatch.setattr(limits, limit, 1)
    kind = next((word for word in ("secret", "certificate") if word in method.lower()), "key")
    chosen = {"name": f"vaults/{paged}/{kind}s/{kind[0]}twice", "vault": paged, "scope": "/"}
    fields = {field: value for field, value in chosen.items() if field in fields_of(method)}
    page = call(method, **fields, page_size=2**32 - 1)
    (items,) = (value for value in page.values() if isinstance(value, list) and value)
    assert (len(items), bool(page["next_page_token"])) == (1, True)


def test_a_page_size_above_the_maximum_is_lowered(call, monkeypatch):
    for _ in range(limits.PAGE_SIZE_MAX + 1):
        call("CreateKey", key_id="versions", **AES)
    first = call("ListKeyVersions", name="keys/versions", page_size=100)
    rest = call("ListKeyVersions", name="keys/versions", page_size=100, page_token=first["next_page_token"])
    assert (len(first["keys"]), len(rest["keys"])) == (limits.PAGE_SIZE_MAX, 1)
    monkeypatch.setattr(limits, "AUDIT_PAGE_RECORDS_MAX", 3)
    assert len(call("QueryRecords", page_size=4)["records"]) == 3


# -- updates -----------------------------------------------------------------------------

ROTATE = {"action": "LIFETIME_ACTION_TYPE_ROTATE", "time_after_create": "P30D"}
UPDATES: dict[str, tuple[str, dict[str, Any]]] = {
    "UpdateKey": (
        "keys/exportable",
        {
            "attributes": {"enabled": False, **TIMES},
            "key_operations": ["KEY_OPERATION_ENCRYPT"],
            "tags": {"team": "a"},
            "release_policy": release_policy("b"),
        },
    ),
    "UpdateKeyRotationPolicy": (KEY, {"policy": {"lifetime_actions": [ROTATE], "expiry_time": "P90D"}}),
    "UpdateSecret": (SECRET, {"attributes": TIMES, "content_type": "text/plain", "tags": {"team": "a"}}),
    "UpdateCertificate": (CERTIFICATE, {"enabled": True, "tags": {"team": "a"}}),
    "UpdateCertificatePolicy": (CERTIFICATE, {"policy_json": '{"x509_props": {"validity_months": 7}}'}),
    "UpdateIssuer": (
        ISSUER,
        {
            "issuer": {
                "name": ISSUER,
                "provider": "Other",
                "account_id": "7",
                "organization_id": "8",
                "administrators": [{"first_name": "a", "last_name": "b", "email": "c", "phone": "9"}],
                "enabled": False,
            }
        },
    ),
    "UpdateVault": (
        "updated",
        {
            "uses_access_policies": True,
            "access_policies": [{"principal_id": "client/other", "permissions": ["keys/get"]}],
            "purge_protection": True,
            "allowed_networks": ["10.0.0.0/8"],
        },
    ),
}
"""For each update method: an object, and a new value for each field that carries one."""


def read(call: StockClient, update: str) -> dict[str, Any]:
    """Return the response of the matching Get method, with its resource's fields also at the top level."""
    found = call(update.replace("Update", "Get"), name=UPDATES[update][0])
    resource = next((value for value in found.values() if isinstance(value, dict)), {})
    return resource.get("attributes", {}) | resource | found


def named(method: str) -> dict[str, str]:
    return {"name": UPDATES[method][0]} if "name" in fields_of(method) else {}


def contains(found: Any, wanted: Any) -> bool:
    if isinstance(wanted, str) and wanted.startswith("{"):
        return contains(json.loads(found), json.loads(wanted))
    if isinstance(wanted, dict):
        return all(name in found and contains(found[name], value) for name, value in wanted.items())
    return found == wanted


def without_update_times(found: dict[str, Any]) -> str:
    return re.sub(r'updated\\?": ?("[^"]*"|\d+)', "", json.dumps(found, sort_keys=True))


def test_the_table_has_every_field_of_every_update():
    # UpdateCertificateOperation only cancels, and rejects anything else.
    assert {*UPDATES, "UpdateCertificateOperation"} == {name for name in METHODS if name.startswith("Update")}
    for method, (_, values) in UPDATES.items():
        carrying = {f for f in fields_of(method) if not re.match("name|request_id|replace_|clear_", f)}
        assert values.keys() == carrying, method


@pytest.mark.parametrize("method", UPDATES)
def test_an_update_sets_and_clears_each_field_and_accepts_what_get_returned(call, method):
    for field, value in UPDATES[method][1].items():
        call(method, **named(method), **{field: value})
        assert contains(read(call, method), {field: value}), field
    before = read(call, method)
    call(method, **{field: before[field] for field in fields_of(method) if field in before} | named(method))
    assert without_update_times(read(call, method)) == without_update_times(before)
    # Only its flag clears a field.
    for flag in (name for name in fields_of(method) if name.startswith(("replace_", "clear_"))):
        field = flag.partition("_")[2]
        call(method, **named(method), **UPDATES[method][1])
        call(method, **named(method))
        assert field in read(call, method)
        call(method, **named(method), **{flag: True})
        assert field not in read(call, method)


def test_output_only_fields_have_no_effect(call):
    forged = {"created": TIMES["not_before"], "recoverable_days": 7, "recovery_level": 3}
    created = call("CreateKey", key_id="forged", attributes=forged, **AES)["key"]["attributes"]
    updated = call("UpdateKey", name="keys/forged", attributes=forged)["key"]["attributes"]
    for field, value in forged.items():
        assert updated[field] == created[field] != value
    assert created["recovery_level"] == "RECOVERY_LEVEL_RECOVERABLE_PURGEABLE"


def test_an_update_cannot_make_a_key_exportable(call):
    with pytest.raises(Rejected) as rejected:
        call("UpdateKey", name=KEY, attributes={"exportable": True})
    assert rejected.value.field == "attributes.exportable"


# -- names in errors ---------------------------------------------------------------------

DIGEST = b64(bytes(32))
GCM = {"name": "keys/aes", "algorithm": "A256GCM"}
KEY_WRAP = {"name": "keys/aes", "algorithm": "A256KW"}
VALID: dict[str, dict[str, Any]] = {
    "CreateKey": {"key_id": "new", **EC},
    "ImportKey": {"key_id": "imported", "material": {"octets": DIGEST}},
    "Sign": {"algorithm": "ES256", "digests": [DIGEST]},
    "Verify": {"algorithm": "ES256", "items": [{"digest": DIGEST}]},
    **{name: GCM | {"items": [{}]} for name in ("Encrypt", "EncryptWithIv", "Decrypt", "DecryptWithIv")},
    "WrapKey": KEY_WRAP | {"keys": [DIGEST]},
    "UnwrapKey": KEY_WRAP | {"wrapped_keys": [DIGEST]},
    "CreateVault": {"name": "another"},
    "UpdateVault": {"name": "bad-values", "access_policies": [{"principal_id": "client/other"}]},
    "CreateCertificate": {"name": f"{CERTIFICATE}2", "policy_json": SELF_SIGNED},
    "ImportCertificate": {"name": f"{CERTIFICATE}3", "value": DIGEST},
    "MergeCertificate": {"name": PENDING, "certificates": [DIGEST]},
    "SetIssuer": {"issuer": {"name": f"{ISSUER}2"}},
    "UpdateIssuer": {"issuer": {"name": f"{ISSUER}2"}},
    "CreateRoleDefinition": {"role_name": "custom", "data_actions": ["x"]},
}
"""What a request needs so that the check of one bad field is reached."""
NOT_OF_THE_CONTRACT = re.compile(r"\bP-?(256|384|521)|\boct\b(?! key)|\b(un)?wrapKey|type (is )?(RSA|EC)\b")


def bad_values(field: FieldDescriptor) -> list[Any]:
    """Return values for a field, of which most are invalid; None removes it."""
    values: list[Any]
    if field.message_type is None:
        strings = ["!" * 300, "vaults/!/keys/k", f"vaults/{VAULT}/keys/!", '{"x509_props": {"subject": 1}}']
        by_type = {field.TYPE_STRING: strings, field.TYPE_BYTES: [b64(b"!")], field.TYPE_BOOL: [True]}
        values = by_type.get(field.type, [2, 5, 2**31 - 1])
    elif field.message_type.GetOptions().map_entry:
        return [{"": ""}]
    elif field.message_type.name == "Timestamp":
        values = ["1960-01-01T00:00:00Z"]
    else:
        inner = field.message_type.fields
        values = [{one.name: value} for one in inner for value in bad_values(one) if value is not None]
    return [None, *([value] if field.is_repeated else value for value in values)]


def names_in(message: Descriptor) -> set[str]:
    nested = [f.message_type for f in message.fields if f.message_type and f.name != "tags"]
    return set(message.fields_by_name).union(*map(names_in, nested))


@pytest.mark.parametrize(
    "method",
    default_cases(
        # "since" and "check_health" have no invalid value.
        [name for name in METHODS if fields_of(name).keys() - {"request_id", "since", "check_health"}],
        *("Verify", "WrapKey", "CreateVault", "CreateCertificate", "ImportCertificate", "MergeCertificate"),
    ),
)
def test_errors_name_fields_and_values_of_the_contract(call, method):
    valid = target(method) | VALID.get(method, {})
    if method.startswith(("Delete", "Purge")):  # the other tests still need the objects
        valid = {field: value and f"{value}-none" for field, value in valid.items()}
    rejections = []
    for name, field in fields_of(method).items():
        for value in bad_values(field):
            try:
                call(method, **valid | {name: value})
            except Rejected as error:
                rejections.append(error)
    assert rejections
    for error in rejections:
        assert error.reason != "INTERNAL"
        assert not NOT_OF_THE_CONTRACT.search(error.message), error
        path = error.field.split(".")
        named_fields = set(path[:1] if path[0] == "policy_json" else path) - {"", "operation"}
        assert named_fields <= names_in(METHODS[method].input_type), error


@pytest.mark.parametrize(
    ("method", "fields", "field", "text"),
    [
        ("CreateKey", {"key_id": "k"}, "key_type", "KEY_TYPE_EC"),
        ("CreateKey", {"key_id": "k", "key_type": "KEY_TYPE_EC"}, "curve", "CURVE_P256"),
        ("UpdateKey", {"name": KEY, "key_operations": [5]}, "key_operations", "KEY_OPERATION_WRAP_KEY"),
        ("Sign", {"name": KEY, "algorithm": "ES256"}, "digests", "empty"),
        ("Sign", {"name": KEY, "algorithm": "ES384", "digests": [DIGEST]}, "algorithm", "CURVE_P256"),
        ("StreamOperations", {"unwrap_key": KEY_WRAP}, "wrapped_keys", "empty"),
        ("WrapKey", {"name": KEY, "keys": [DIGEST]}, "", "only KEY_OPERATION_SIGN, KEY_OPERATION_VERIFY"),
        ("UpdateVault", {"name": VAULT, "allowed_networks": ["!"]}, "allowed_networks", "network"),
        ("ListSecrets", {"vault": "!"}, "vault", "name"),
        ("ExportRecords", {}, "content", "EXPORT_CONTENT_LOG"),
    ],
)
def test_an_error_names_the_right_field_and_value(call, method, fields, field, text):
    with pytest.raises(Rejected) as rejected:
        call(method, **fields)
    assert rejected.value.field == field
    assert text in rejected.value.message


def test_the_names_in_messages_are_those_of_the_enums():
    for ours, theirs in (
        (KeyType, keys_pb2.KeyType),
        (Curve, keys_pb2.Curve),
        (KeyOperation, keys_pb2.KeyOperation),
    ):
        assert {contract_name(one): one.value for one in ours if one} == dict(theirs.items()[1:])


def test_rest_and_the_python_client_keep_azures_names(api_pool, call):
    text = "wrapKey is not supported by a key of type EC"
    response = RestClient(api_pool, name="development").call("PATCH", "/keys/ec/", {"key_ops": ["wrapKey"]})
    assert text in response.value["error"]["message"]
    with api_pool.client() as client:
        with pytest.raises(errors.InvalidField, match=text):
            client.update_key(KEY, key_operations=["wrapKey"])
        with pytest.raises(errors.InvalidField) as rejected:
            client.create_certificate(f"{CERTIFICATE}4", POLICY | {"issuer": {"name": "none"}})
    assert rejected.value.metadata == {"field": "policy.issuer.name"}


# -- batches -----------------------------------------------------------------------------


def largest(method: str, algorithm: str, **item: bytes) -> Any:
    """Return a batch with the most items that has exactly as many bytes as a request may have."""
    request = request_of(method, {"name": "keys/aes", "algorithm": algorithm})
    for _ in range(limits.BATCH_ITEMS_MAX):
        request.items.add(plaintext=bytes(12_160), **item)
    request.items[0].plaintext = bytes(20_000)  # its length prefixes do not grow any more
    request.items[0].plaintext += bytes(limits.REQUEST_BYTES_MAX - request.ByteSize())
    assert request.ByteSize() == limits.REQUEST_BYTES_MAX
    return request


@pytest.mark.parametrize(
    ("method", "algorithm", "item"),
    [
        ("Encrypt", "A256GCM", {"additional_data": b"a"}),
        ("Encrypt", "A256CBC", {}),
        ("Encrypt", "A256CBCPAD", {}),
        ("EncryptWithIv", "A256GCM", {"initialization_vector": bytes(16)}),
    ],
)
def test_the_largest_batch_that_encrypts_also_decrypts(call, method, algorithm, item):
    request = largest(method, algorithm, **item)
    encrypted = call.send(method, request)
    inverse = method.replace("En", "De")
    back = request_of(inverse, {"name": encrypted.name, "algorithm": algorithm})
    back.items.extend(encrypted.items)
    plaintexts = call.send(inverse, back).plaintexts
    assert all(p.startswith(one.plaintext) for p, one in zip(plaintexts, request.items, strict=True))
    if inverse == "Decrypt":
        streamed = call.send("StreamOperations", crypto_pb2.StreamOperationsRequest(decrypt=back))
        assert streamed.decrypt.plaintexts == plaintexts
    request.items[0].plaintext += b"x"
    back.items[0].ciphertext += bytes(limits.DECRYPT_REQUEST_BYTES_MAX + 1 - back.ByteSize())
    for name, too_large in ((method, request), (inverse, back)):
        with pytest.raises(Rejected, match="the request must be at most"):
            call.send(name, too_large)


@pytest.mark.slow
def test_the_largest_batches_that_sign_and_wrap_can_be_reversed(call):
    """The post-quantum algorithms have by far the largest signatures and wrapped keys."""
    count = limits.BATCH_ITEMS_MAX
    signs, wraps = (
        max((one for one in ALGORITHMS if operation in one.operations), key=lambda one: one.size_bits)
        for operation in (KeyOperation.SIGN, KeyOperation.WRAP_KEY)
    )
    for name, algorithm in (("signs", signs), ("wraps", wraps)):
        call("CreateKey", key_id=name, key_type="KEY_TYPE_AKP", size_bits=algorithm.size_bits)
    use, digest = {"name": "keys/signs", "algorithm": signs.name}, b64(bytes(signs.digest_bytes))
    signatures = call("Sign", **use, digests=[digest] * count)["signatures"]
    items = [{"digest": digest, "signature": signature} for signature in signatures]
    assert call("Verify", **use, items=items)["valid"] == [True] * count
    use = {"name": "keys/wraps", "algorithm": wraps.name}
    keys = [b64(bytes(limits.WRAPPED_KEY_BYTES_MAX))] * count
    wrapped = call("WrapKey", **use, keys=keys)["wrapped_keys"]
    assert call("UnwrapKey", **use, wrapped_keys=wrapped)["keys"] == keys
