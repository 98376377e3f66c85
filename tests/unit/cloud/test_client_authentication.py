"""Sign-in of stored principals, with passwords, certificates and federated credentials."""

from __future__ import annotations

import base64
import json
from datetime import UTC, datetime, timedelta

import pytest
from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, padding, rsa
from joserfc.jwk import ECKey, RSAKey

from hsm_pool.cloud.messages import Request
from hsm_pool.cloud.process import azure_directory
from hsm_pool.cloud.sign_in.entra import Entra
from security_domain.encoding import encode
from tests.unit.cloud.tenant import IDENTITY, Tenant, claims, error_number

KEY, OTHER_KEY = (rsa.generate_private_key(65537, 2048) for _ in range(2))
ENDPOINT = "https://login.microsoftonline.com/t/oauth2/v2.0/token"
ISSUER, AUDIENCE = "https://cluster.example/", "api://AzureADTokenExchange"
FEDERATED = {"name": "cluster", "issuer": ISSUER, "subject": "system:shop", "audiences": [AUDIENCE]}
KEYS_PATH = f"/_mhsm/issuers?issuer={ISSUER}"
DAY = 86_400


@pytest.fixture
def tenant(tmp_path):
    created = Tenant(tmp_path)
    yield created
    created.documents.close()


def self_signed(key):
    name, now = x509.Name.from_rfc4514_string("CN=shop"), datetime.now(UTC)
    builder = x509.CertificateBuilder(name, name, key.public_key(), x509.random_serial_number())
    builder = builder.not_valid_before(now - timedelta(days=1)).not_valid_after(now + timedelta(days=30))
    return builder.sign(key, hashes.SHA256())


CERTIFICATE, OTHER_CERTIFICATE = self_signed(KEY), self_signed(OTHER_KEY)


def key_credential(certificate, **fields):
    return {"key": base64.b64encode(certificate.public_bytes(serialization.Encoding.DER)).decode(), **fields}


def thumbprint(certificate=CERTIFICATE, algorithm=hashes.SHA1):
    return base64.urlsafe_b64encode(certificate.fingerprint(algorithm())).decode()


def signed(payload, key=KEY, algorithm="RS256", header=()):
    present = {name: value for name, value in payload.items() if value is not None}
    text = ".".join(
        encode(json.dumps(part).encode()) for part in ({"alg": algorithm, **dict(header)}, present)
    )
    scheme = padding.PSS(padding.MGF1(hashes.SHA256()), 32) if algorithm == "PS256" else padding.PKCS1v15()
    return f"{text}.{encode(key.sign(text.encode(), scheme, hashes.SHA256())) if key else ''}"


def with_certificate(tenant, application, changes=(), **options):
    client_id = application["appId"]
    payload = {"iss": client_id, "sub": client_id, "aud": ENDPOINT, "exp": tenant.now + 600} | dict(changes)
    return tenant.sign_in(client_id, assertion=signed(payload, **{"header": {"x5t": thumbprint()}} | options))


def with_federation(tenant, client_id, changes=(), **options):
    payload = {"iss": ISSUER, "sub": "system:shop", "aud": [AUDIENCE], "exp": tenant.now + 600} | dict(
        changes
    )
    return tenant.sign_in(client_id, assertion=signed(payload, **options))


def public_key(key):
    return RSAKey.import_key(key.public_key()).as_dict()


def test_a_token_has_different_client_and_object_ids(tenant):
    application, principal = tenant.application()
    group = tenant.group("team", principal["id"])
    own = tenant.ok("POST", f"servicePrincipals/{principal['id']}/addPassword", {})
    for password in (tenant.password(application), own):
        token = claims(tenant.sign_in(application["appId"], password["secretText"]))
        assert (token["appid"], token["oid"], token["groups"]) == (
            application["appId"],
            principal["id"],
            [group],
        )
    assert error_number(tenant.sign_in(principal["id"], own["secretText"])) == 700016


def test_a_password_is_valid_only_between_its_dates(tenant):
    application, _ = tenant.application()
    dates = {"startDateTime": "2100-01-01T01:00:00+01:00", "endDateTime": "2100-01-02T00:00:00Z"}
    password, start = tenant.password(application, **dates), datetime(2100, 1, 1, tzinfo=UTC).timestamp()
    statuses = []
    for offset in (-1, 0, DAY - 1, DAY):
        tenant.now = start + offset
        statuses.append(tenant.sign_in(application["appId"], password["secretText"]).status)
    assert statuses == [401, 200, 200, 401]


@pytest.mark.parametrize(
    ("method", "path", "body", "number"),
    [
        ("PATCH", "servicePrincipals/{principal}", {"accountEnabled": False}, 7000112),
        ("PATCH", "applications/{application}", {"isDisabled": True}, 7000112),
        ("DELETE", "servicePrincipals/{principal}", None, 7000229),
        ("DELETE", "applications/{application}", None, 700016),
    ],
)
def test_a_disabled_or_deleted_principal_cannot_sign_in(tenant, method, path, body, number):
    application, principal = tenant.application(keyCredentials=[key_credential(CERTIFICATE)])
    password = tenant.password(application)["secretText"]
    tenant.ok(method, path.format(principal=principal["id"], application=application["id"]), body)
    assert error_number(tenant.sign_in(application["appId"], password)) == number
    assert error_number(with_certificate(tenant, application)) == number


def test_a_removed_password_is_invalid(tenant):
    application, _ = tenant.application()
    first, second = tenant.password(application), tenant.password(application)
    tenant.ok("POST", f"applications/{application['id']}/removePassword", {"keyId": first["keyId"]})
    assert error_number(tenant.sign_in(application["appId"], first["secretText"])) == 7000215
    assert claims(tenant.sign_in(application["appId"], second["secretText"]))


def test_a_certificate_signs_in(tenant):
    application, principal = tenant.application(keyCredentials=[key_credential(CERTIFICATE)])
    for options in (
        {"header": {"x5t": thumbprint().rstrip("=")}},
        {"header": {"x5t": thumbprint(), "x5c": [key_credential(CERTIFICATE)["key"]]}},
        {"header": {"x5t#S256": thumbprint(algorithm=hashes.SHA256)}, "algorithm": "PS256"},
    ):
        assert claims(with_certificate(tenant, application, **options))["oid"] == principal["id"]


def test_the_audience_of_an_assertion_may_have_a_query(tenant):
    application, principal = tenant.application(keyCredentials=[key_credential(CERTIFICATE)])
    audience = "https://login.microsoftonline.com/contoso/oauth2/token?api-version=1.0"
    assert claims(with_certificate(tenant, application, {"aud": audience}))["oid"] == principal["id"]
    for other in (audience.replace("/token", "/other"), f"https://example.com/?{audience}"):
        assert error_number(with_certificate(tenant, application, {"aud": other})) == 700023


def test_a_certificates_assertion_is_verified(tenant):
    credential = key_credential(CERTIFICATE, endDateTime="2200-01-01T00:00:00Z")
    (application, _), (other, _) = (
        tenant.application(keyCredentials=[credential]),
        tenant.application("other"),
    )
    unregistered = {"x5t": thumbprint(OTHER_CERTIFICATE), "x5c": [key_credential(OTHER_CERTIFICATE)["key"]]}
    for changes, options, number in (
        ({}, {"key": OTHER_KEY}, 700027),
        ({}, {"key": OTHER_KEY, "header": unregistered}, 700027),
        ({}, {"header": {}}, 700027),
        ({}, {"key": None, "algorithm": "none"}, 700027),
        ({}, {"algorithm": "HS256"}, 700027),
        ({"aud": "https://vault.azure.net"}, {}, 700023),
        ({"aud": None}, {}, 700023),
        ({"sub": other["appId"]}, {}, 700021),
        ({"exp": tenant.now - 120}, {}, 700024),
        ({"exp": None}, {}, 700024),
        ({"exp": float("inf")}, {}, 700024),
        ({"nbf": tenant.now + 120}, {}, 700024),
    ):
        assert error_number(with_certificate(tenant, application, changes, **options)) == number, changes
    assert error_number(with_certificate(tenant, other)) == 700027
    tenant.now += 31 * DAY
    assert error_number(with_certificate(tenant, application)) == 700027


def test_a_certificate_remains_if_an_update_repeats_it_without_its_key(tenant):
    application, _ = tenant.application(keyCredentials=[key_credential(CERTIFICATE)])
    path, (shown,) = f"applications/{application['id']}", application["keyCredentials"]
    assert shown["key"] is None
    tenant.ok("PATCH", path, {"keyCredentials": [shown, key_credential(OTHER_CERTIFICATE)]})
    assert claims(with_certificate(tenant, application))
    tenant.ok("PATCH", path, {"keyCredentials": []})
    assert error_number(with_certificate(tenant, application)) == 700027
    elliptic = key_credential(self_signed(ec.generate_private_key(ec.SECP256R1())))
    assert tenant.request("PATCH", path, {"keyCredentials": [elliptic]}).status == 400


def test_the_error_for_a_named_principals_certificate_says_what_to_do(tenant):
    response = with_certificate(tenant, {"appId": tenant.principals.object_id("development")})
    assert "certificate is not registered" in response.value["error_description"]


@pytest.mark.parametrize(
    "text",
    ["x", "a.b.c", "é.é.é", f"{encode(b'[]')}.{encode(b'{}')}.", "e30.W10.", "x" * 30_000],
    ids=range(6),
)
def test_a_malformed_assertion_is_rejected(tenant, text):
    application, _ = tenant.application()
    assert tenant.sign_in(application["appId"], assertion=text).status == 401


@pytest.mark.parametrize("kind", ["application", "identity"])
def test_a_federated_token_is_matched_and_verified(tenant, kind):
    if kind == "identity":
        identity = tenant.identity(FEDERATED)
        client_id, object_id = identity["clientId"], identity["principalId"]
    else:
        application, principal = tenant.application()
        client_id, object_id = application["appId"], principal["id"]
        tenant.ok("POST", f"applications/{application['id']}/federatedIdentityCredentials", FEDERATED)
    tenant.ok("PUT", "/_mhsm/issuers?issuer=https://other.example", {"keys": [public_key(OTHER_KEY)]})
    assert "_mhsm/issuers" in with_federation(tenant, client_id).value["error_description"]
    tenant.ok("PUT", KEYS_PATH, {"keys": [ECKey.generate_key().as_dict(private=False), public_key(KEY)]})
    token = claims(with_federation(tenant, client_id))
    assert (token["appid"], token["oid"]) == (client_id, object_id)
    assert token.get("xms_mirid") == (IDENTITY if kind == "identity" else None)
    for changes, options, number in (
        ({"iss": ISSUER.rstrip("/")}, {}, 70021),
        ({"iss": "https://other.example"}, {"key": OTHER_KEY}, 70021),
        ({"sub": "system:Shop"}, {}, 70021),
        ({"aud": "api://other"}, {}, 70021),
        ({}, {"key": OTHER_KEY, "header": {"jwk": public_key(OTHER_KEY)}}, 700027),
        ({"exp": tenant.now - 120}, {}, 700024),
    ):
        assert error_number(with_federation(tenant, client_id, changes, **options)) == number, changes
    assert error_number(with_federation(tenant, tenant.application("other")[0]["appId"])) == 70021
    tenant.ok("DELETE", KEYS_PATH)
    assert error_number(with_federation(tenant, client_id)) == 50166


def test_only_valid_public_keys_can_be_registered(tenant):
    private = RSAKey.import_key(KEY).as_dict(private=True)
    changes = ({"n": "AQAB"}, {"n": "!"}, {"e": ""}, {"e": "Ag"}, {"use": "enc"}, {"key_ops": ["encrypt"]})
    for keys in ([], [private], *([public_key(KEY) | change] for change in changes)):
        assert tenant.request("PUT", KEYS_PATH, {"keys": keys}).status == 400
    assert tenant.request("PUT", "/_mhsm/issuers", {"keys": [public_key(KEY)]}).status == 400
    assert tenant.ok("GET", "/_mhsm/issuers") == {"value": []}


def test_both_discovery_documents_have_the_required_fields(tenant):
    path = "/t/v2.0/.well-known/openid-configuration"
    for document in (
        Entra(tenant.principals).login(Request("GET", path)).value,
        azure_directory.build_document(path, "https://issuer", tenant.principals.tenant_id, "/keys", ""),
    ):
        assert document["id_token_signing_alg_values_supported"] == ["ES256"]
        assert document["response_types_supported"]
        assert document["subject_types_supported"]
