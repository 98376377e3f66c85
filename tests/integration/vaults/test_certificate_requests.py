"""Certificate requests: restrictions are enforced or rejected, and updates keep what they omit (G1, G8)."""

from __future__ import annotations

import base64
import contextlib
import itertools
import json
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import pytest
from click.testing import CliRunner
from cryptography import x509

from hsm_pool.cli.certificates.certificate_commands import certificate_group
from hsm_pool.errors import InvalidField
from hsm_pool.partition.core.certificates import certificate_policy, certificate_policy_fields
from hsm_pool.partition.core.commands import ChangeCertificate, SetIssuer, StoreCertificate, UpdateVault
from hsm_pool.partition.pki import certificate_creation, certificate_files, certificates
from tests.support.rest_client import Reply
from tests.support.rest_session import RestSession
from tests.support.running_pool import mhsm
from tests.unit.partition.pki.external_ca import sign_csr
from tests.unit.partition.pki.sample_keys import NOW_MS, key

pytestmark = pytest.mark.slow

NOW = NOW_MS // 1000
DAY = 24 * 3600
BASE = {
    "issuer": {"name": "Self"},
    "key_props": {"kty": "EC"},
    "secret_props": {"contentType": certificate_policy.PEM},
    "x509_props": {"subject": "CN=web"},
}
EXTERNAL = {"issuer": {"name": "Unknown"}}
_numbers = itertools.count()


class Certificate:
    """A new name in the vault, and the requests that the tests send for it."""

    def __init__(self, session: RestSession) -> None:
        self.session, self.name = session, f"c{next(_numbers)}"

    def send(self, method: str, suffix: str = "", body: Any = None, kind: str = "certificates") -> Reply:
        return self.session.send(method, f"/{kind}/{self.name}{suffix}", body, vault="kv1")

    def ok(self, method: str, suffix: str = "", body: Any = None, kind: str = "certificates") -> Any:
        return self.session.ok(method, f"/{kind}/{self.name}{suffix}", body, vault="kv1")

    def create(self, policy: dict[str, Any] | None = None, **body: Any) -> Any:
        return self.ok(
            "POST", "/create", {"policy": certificate_policy.merge_documents(BASE, policy or {}), **body}
        )

    def import_(self, policy: dict[str, Any] | None = None, **body: Any) -> Reply:
        der = certificates.create_self_signed(certificate_policy.parse_document(BASE), key(), NOW_MS)
        value = certificate_files.as_pem(key(), [der]).reveal().decode()
        return self.send("POST", "/import", {"value": value, "policy": policy, **body})

    @property
    def policy(self) -> Any:
        return self.ok("GET", "/policy")

    @property
    def x509(self) -> x509.Certificate:
        return x509.load_der_x509_certificate(base64.b64decode(self.ok("GET")["cer"]))

    @property
    def key(self) -> Any:
        return self.ok("GET", kind="keys")["key"]

    @property
    def exports_key(self) -> bool:
        return "PRIVATE KEY" in self.ok("GET", kind="secrets")["value"]

    @property
    def disabled(self) -> bool:
        return self.send("GET", kind="secrets").status == 403

    def extension(self, kind: Any) -> Any:
        return self.x509.extensions.get_extension_for_class(kind).value


@pytest.fixture(scope="module")
def session(api_pool) -> Iterator[RestSession]:
    with contextlib.closing(RestSession(api_pool, "owner")) as owner:
        with api_pool.client("administrator") as administrator:
            administrator.create_vault("kv1", administrators=[owner.principal, "client/application"])
        yield owner


@pytest.fixture
def web(session) -> Certificate:
    return Certificate(session)


@pytest.fixture
def before_commit(api_pool, monkeypatch) -> Callable[[type, Callable[[], object]], None]:
    """Run an action once: after a request has read the state, and before its command is committed."""

    def arrange(command_type: type, action: Callable[[], object]) -> None:
        committer = api_pool.servers[0].partition.serving().committer
        submit, actions = committer.submit, [action]

        def delayed(mutation: Any, deadline: Any) -> bytes:
            if isinstance(mutation.command, command_type) and actions:
                actions.pop()()
            return submit(mutation, deadline)

        monkeypatch.setattr(committer, "submit", delayed)

    return arrange


@pytest.fixture
def other(api_pool, web) -> Iterator[Certificate]:
    """The same certificate over a second connection."""
    with contextlib.closing(RestSession(api_pool, "owner")) as second:
        same = Certificate(second)
        same.name = web.name
        yield same


def nested(path: str, value: Any) -> dict[str, Any]:
    name, _, rest = path.partition(".")
    return {name: nested(rest, value) if rest else value}


def assert_rejected(reply: Reply, field: str) -> None:
    assert (reply.status, field in reply.value["error"]["message"]) == (400, True), reply.value


# -- every field of a policy -----------------------------------------------------------------


def _has_name(kind: Any, value: str) -> Callable[[Certificate], bool]:
    return lambda web: (
        [str(one) for one in web.extension(x509.SubjectAlternativeName).get_values_for_type(kind)] == [value]
    )


ENFORCED: dict[str, tuple[Any, Callable[[Certificate], bool]]] = {
    "attributes.enabled": (False, lambda web: web.disabled),
    "key_props.exportable": (False, lambda web: not web.exports_key),
    "key_props.kty": ("EC-HSM", lambda web: web.key["kty"] == "EC-HSM" and not web.exports_key),
    "key_props.key_size": (521, lambda web: web.x509.public_key().key_size == 521),
    "key_props.crv": ("P-384", lambda web: web.key["crv"] == "P-384"),
    "key_props.reuse_key": (
        False,
        lambda web: web.key["x"] != (web.ok("POST", "/create", {}) and web.key["x"]),
    ),
    "x509_props.subject": ("CN=other", lambda web: web.x509.subject.rfc4514_string() == "CN=other"),
    "x509_props.ekus": (
        ["1.2.3"],
        lambda web: [eku.dotted_string for eku in web.extension(x509.ExtendedKeyUsage)] == ["1.2.3"],
    ),
    "x509_props.key_usage": (["keyAgreement"], lambda web: web.key["key_ops"] == []),
    "x509_props.validity_months": (1, lambda web: web.x509.not_valid_after_utc.timestamp() < NOW + 33 * DAY),
    "x509_props.sans.dns_names": (["*.a.example"], _has_name(x509.DNSName, "*.a.example")),
    "x509_props.sans.emails": (["a@a.example"], _has_name(x509.RFC822Name, "a@a.example")),
    "x509_props.sans.ipAddresses": (["::1"], _has_name(x509.IPAddress, "::1")),
    "x509_props.sans.uris": (["spiffe://a/b"], _has_name(x509.UniformResourceIdentifier, "spiffe://a/b")),
    "x509_props.sans.upns": (
        ["a@corp"],
        lambda web: web.extension(x509.SubjectAlternativeName)[0].value.endswith(b"a@corp"),
    ),
    "x509_props.basic_constraints.ca": (False, lambda web: not web.extension(x509.BasicConstraints).ca),
    "x509_props.basic_constraints.path_len_constraint": (
        0,
        lambda web: web.extension(x509.BasicConstraints).path_length == 0,
    ),
    "issuer.name": ("Unknown", lambda web: "cer" not in web.ok("GET")),
}
VALIDITY = {"attributes.nbf": NOW + DAY, "attributes.exp": NOW + DAY}
"""A version is valid exactly as long as its certificate, so these cannot narrow it."""
NOT_RESTRICTIONS = {
    *(
        "id",
        "attributes.created",
        "attributes.updated",
        "attributes.recoveryLevel",
        "attributes.recoverableDays",
    ),
    *("secret_props.contentType", "issuer.cty", "issuer.cert_transparency", "platformManaged"),
    "lifetime_actions.action.action_type",
    "lifetime_actions.trigger.lifetime_percentage",
    "lifetime_actions.trigger.days_before_expiry",
}


def test_every_policy_field_is_classified():
    def leaves(fields: Any, prefix: str = "") -> Iterator[str]:
        for name, inner in fields.items():
            yield from leaves(inner.fields, f"{prefix}{name}.") if inner.fields else [prefix + name]

    assert sorted(leaves(certificate_policy_fields.POLICY)) == sorted(
        [*ENFORCED, *VALIDITY, *NOT_RESTRICTIONS]
    )


@pytest.mark.parametrize("field", ENFORCED)
def test_a_policy_restriction_is_enforced(web, field):
    value, holds = ENFORCED[field]
    ca = nested("x509_props.basic_constraints.ca", True)
    web.create(certificate_policy.merge_documents(ca, nested(field, value)))
    assert holds(web)


@pytest.mark.parametrize("field", VALIDITY)
def test_a_narrower_validity_is_rejected_by_every_request(web, session, field):
    limit, pending = nested(field, VALIDITY[field]), Certificate(session)
    web.create()
    x5c = [sign_csr(pending.create(EXTERNAL)["csr"])]
    for reply in (
        web.send("POST", "/create", limit),
        web.import_(**limit),
        web.send("PATCH", "", limit),
        pending.send("POST", "/pending/merge", {"x5c": x5c, **limit}),
    ):
        assert_rejected(reply, field)


@pytest.mark.parametrize("field", VALIDITY)
def test_the_times_of_a_policy_are_accepted_and_do_not_apply_to_versions(web, field):
    """The Go SDK's TestUpdateCertificatePolicy requires Azure to accept them."""
    limit = nested(field, VALIDITY[field])
    for reply in (
        web.send("POST", "/create", {"policy": BASE | limit}),
        web.import_(limit),
        web.send("PATCH", "", {"policy": limit}),
        web.send("PATCH", "/policy", limit),
    ):
        assert reply.status in {200, 202}, reply.value
    attributes = web.ok("GET")["attributes"]
    assert attributes["nbf"] < VALIDITY[field] < attributes["exp"]
    assert_rejected(web.send("PATCH", "/policy", nested(field, "soon")), field)


def test_only_a_certificate_that_is_still_pending_slows_the_poller(web):
    assert web.send("POST", "/create", {"policy": BASE}).headers["retry-after"] == "1"
    web.create(EXTERNAL)
    assert web.send("GET", "/pending").headers["retry-after"] == "10"


def test_a_client_can_send_back_what_it_read(web):
    web.create()
    bundle = web.ok("GET")
    assert web.ok("PATCH", "", bundle)["attributes"]["exp"] == bundle["attributes"]["exp"]


@pytest.mark.parametrize(
    ("field", "value"),
    [
        ("attributes.enabled", False),
        ("x509_props.basic_constraints.path_len_constraint", 0),
        ("x509_props.basic_constraints.path_len_contraint", 0),
        ("x509_props.sans.dns_names", ["a.example,b.example"]),
        ("key_props.key_size", 4096),
        ("keyProperties", {"exportable": False}),
        ("x509_props.keyUsage", ["digitalSignature"]),
        ("x509_props.validityInMonths", 1),
        ("x509_props.exportable", False),
    ],
)
def test_a_policy_update_that_cannot_be_enforced_is_rejected(web, field, value):
    web.create()
    assert_rejected(web.send("PATCH", "/policy", nested(field, value)), field)


def test_a_restriction_is_recognized_in_any_letter_case(web):
    web.create(nested("key_props.Exportable", False))
    assert not web.exports_key


def test_a_disabled_request_stays_disabled_after_the_merge(web):
    csr = web.create(EXTERNAL, attributes={"enabled": False})["csr"]
    web.ok("POST", "/pending/merge", {"x5c": [sign_csr(csr)]})
    assert web.disabled


def test_a_pending_key_does_not_become_exportable(web):
    csr = web.create({**EXTERNAL, **nested("key_props.exportable", False)})["csr"]
    assert web.send("PATCH", "/policy", nested("key_props.exportable", True)).status == 409
    web.ok("POST", "/pending/merge", {"x5c": [sign_csr(csr)]})
    assert not web.exports_key


def test_a_software_key_is_not_reused_as_an_hsm_key(web):
    web.create(nested("key_props.reuse_key", True))
    exported = web.key["x"]
    web.ok("PATCH", "/policy", nested("key_props.kty", "EC-HSM"))
    web.ok("POST", "/create", {})
    assert web.key["x"] != exported


def test_grpc_rejects_an_unknown_policy_field(api_pool, web):
    policy = certificate_policy.merge_documents(BASE, nested("key_props.exportible", False))
    with api_pool.client() as client, pytest.raises(InvalidField, match=r"policy\.key_props\.exportible"):
        client.create_certificate(f"vaults/kv1/certificates/{web.name}", policy)


# -- import ----------------------------------------------------------------------------------


def test_an_imported_certificate_of_issuer_self_is_renewed(web):
    (action,) = web.import_({"issuer": {"name": "Self"}}).value["policy"]["lifetime_actions"]
    assert action == {"trigger": {"lifetime_percentage": 80}, "action": {"action_type": "AutoRenew"}}


def test_an_import_takes_the_x509_properties_from_the_certificate(web):
    given = {"x509_props": {"subject": "CN=other", "key_usage": ["dataEncipherment"]}}
    assert web.import_(given).value["policy"]["x509_props"]["subject"] == "CN=web"
    assert web.key["key_ops"] == ["sign", "verify"]


def test_an_imported_ca_keeps_its_path_length_when_it_is_renewed(web, session):
    ca = Certificate(session)
    ca.create(nested("x509_props.basic_constraints", {"ca": True, "path_len_constraint": 2}))
    web.ok(
        "POST",
        "/import",
        {"value": ca.ok("GET", kind="secrets")["value"], "policy": nested("issuer.name", "Self")},
    )
    web.ok("POST", "/create", {})
    assert web.extension(x509.BasicConstraints).path_length == 2


def test_an_import_does_not_accept_a_smaller_key_than_requested(web):
    assert_rejected(web.import_(nested("key_props.crv", "P-384")), "policy.key_props.crv")


def test_an_import_keeps_the_key_protection_of_an_existing_certificate(web):
    web.create(nested("key_props.kty", "EC-HSM"))
    assert web.import_().status == 200
    assert (web.key["kty"], web.exports_key) == ("EC-HSM", False)


# -- partial updates -------------------------------------------------------------------------

STRONG = {
    "key_props": {"kty": "EC-HSM", "crv": "P-521"},
    "x509_props": {"sans": {"dns_names": ["a.example"], "ipAddresses": ["::1"], "emails": ["a@a.example"]}},
}


def command(api_pool: Any, *arguments: str) -> None:
    where = "--vault", "kv1", "--data-dir", str(api_pool.directory)
    result = CliRunner().invoke(certificate_group, [*arguments, *where], catch_exceptions=False)
    assert result.exit_code == 0, result.output


def test_a_partial_policy_update_keeps_the_rest_over_rest_and_grpc(api_pool, web):
    web.create(STRONG)
    expected = web.policy
    expected["x509_props"]["sans"] |= {"uris": ["urn:a"], "upns": ["a@corp"]}
    web.ok("PATCH", "/policy", nested("key_props.kty", "EC-HSM"))
    web.ok("PATCH", "", {"policy": nested("x509_props.sans.uris", ["urn:a"])})
    with api_pool.client() as client:
        update = {**nested("key_props.key_size", 521), **nested("x509_props.sans.upns", ["a@corp"])}
        client.update_certificate_policy(f"vaults/kv1/certificates/{web.name}", update)
    assert web.policy | {"attributes": None} == expected | {"attributes": None}


def test_set_policy_keeps_what_its_options_omit(api_pool, web):
    web.create(STRONG)
    command(api_pool, "set-policy", web.name, "--key-type", "EC", "--dns-name", "b.example, c.example")
    assert (web.policy["key_props"]["kty"], web.policy["key_props"]["crv"]) == ("EC-HSM", "P-521")
    sans = {"dns_names": ["b.example", "c.example"], "ipAddresses": [], "emails": ["a@a.example"]}
    assert web.policy["x509_props"]["sans"] == sans
    command(api_pool, "set-policy", web.name, "--key-type", "RSA-4096")
    assert (web.policy["key_props"]["kty"], web.policy["key_props"]["key_size"]) == ("RSA-HSM", 4096)


def test_contact_add_keeps_what_its_options_omit(api_pool, session):
    command(api_pool, "contact", "add", "a@a.example", "--name", "A")
    command(api_pool, "contact", "add", "a@a.example", "--phone", "1")
    contacts = session.ok("GET", "/certificates/contacts", vault="kv1")["contacts"]
    assert contacts == [{"email": "a@a.example", "name": "A", "phone": "1"}]


def test_a_partial_issuer_update_keeps_nested_fields(web):
    kind, admins = "certificates/issuers", [{"email": "a@a.example"}]
    web.ok("PUT", "", {"provider": "Test", "org_details": {"id": "old", "admin_details": admins}}, kind)
    assert (
        web.ok("PATCH", "", nested("org_details.id", "new"), kind)["org_details"]["admin_details"] == admins
    )
    assert web.ok("PATCH", "", nested("org_details.admin_details", []), kind)["org_details"]["id"] == "new"


# -- changes between the read and the commit ---------------------------------------------------


def test_a_cancel_does_not_overwrite_a_completed_merge(web, other, before_commit):
    x5c = [sign_csr(web.create(EXTERNAL)["csr"])]
    before_commit(ChangeCertificate, lambda: other.ok("POST", "/pending/merge", {"x5c": x5c}))
    assert web.send("PATCH", "/pending", {"cancellation_requested": True}).status == 400
    assert web.ok("GET", "/pending")["status"] == "completed"


@pytest.mark.parametrize("request_kind", ["create", "import", "merge"])
def test_a_version_follows_the_key_properties_at_commit(web, other, before_commit, request_kind):
    csr = web.create(EXTERNAL if request_kind == "merge" else {})["csr"]
    before_commit(
        StoreCertificate, lambda: other.ok("PATCH", "/policy", nested("key_props.exportable", False))
    )
    if request_kind == "import":
        assert web.import_().status == 200
    elif request_kind == "merge":
        web.ok("POST", "/pending/merge", {"x5c": [sign_csr(csr)]})
    else:
        web.ok("POST", "/create", {})
    assert not web.exports_key


def test_an_issuer_that_is_disabled_meanwhile_issues_nothing(web, other, before_commit):
    kind = "certificates/issuers"
    web.ok("PUT", "", {"provider": "Test"}, kind)
    before_commit(StoreCertificate, lambda: other.ok("PATCH", "", nested("attributes.enabled", False), kind))
    assert_rejected(
        web.send("POST", "/create", {"policy": BASE | nested("issuer.name", web.name)}), "disabled"
    )


def test_concurrent_issuer_updates_are_both_kept(web, other, before_commit):
    kind = "certificates/issuers"
    web.ok("PUT", "", {"provider": "Test"}, kind)
    before_commit(SetIssuer, lambda: other.ok("PATCH", "", nested("attributes.enabled", False), kind))
    issuer = web.ok("PATCH", "", nested("credentials.account_id", "7"), kind)
    assert (issuer["attributes"]["enabled"], issuer["credentials"]) == (False, {"account_id": "7"})


def test_deleting_an_issuer_returns_what_was_deleted(web, other, before_commit):
    kind = "certificates/issuers"
    web.ok("PUT", "", {"provider": "Test"}, kind)
    before_commit(UpdateVault, lambda: other.ok("PATCH", "", nested("credentials.account_id", "7"), kind))
    assert web.ok("DELETE", kind=kind).get("credentials") == {"account_id": "7"}


def test_deleting_an_operation_returns_what_was_deleted(web, other, before_commit):
    x5c = [sign_csr(web.create(EXTERNAL)["csr"])]
    before_commit(ChangeCertificate, lambda: other.ok("POST", "/pending/merge", {"x5c": x5c}))
    assert web.ok("DELETE", "/pending")["status"] == "completed"
    assert web.send("GET", "/pending").status == 404


def test_a_conflict_does_not_generate_a_second_key(web, other, before_commit, monkeypatch):
    web.create()
    generate, calls = certificate_creation.new_material, []
    monkeypatch.setattr(
        certificate_creation, "new_material", lambda *args: calls.append(1) or generate(*args)
    )
    before_commit(
        StoreCertificate, lambda: other.ok("PATCH", "/policy", nested("x509_props.subject", "CN=new"))
    )
    web.ok("POST", "/create", {})
    assert (web.x509.subject.rfc4514_string(), len(calls)) == ("CN=new", 1)


@pytest.mark.full
@pytest.mark.parametrize(
    ("kind", "method", "suffix", "body"),
    [
        ("certificates", "POST", "/create", {"policy": BASE}),
        ("keys", "POST", "/create", {"kty": "EC"}),
        ("secrets", "PUT", "", {"value": "v"}),
    ],
)
def test_eight_concurrent_writers_each_add_a_version(api_pool, web, kind, method, suffix, body):
    def write(number: int) -> None:
        name = web.name.upper() if number % 2 else web.name
        with contextlib.closing(RestSession(api_pool, "owner")) as own:
            own.ok(method, f"/{kind}/{name}{suffix}", body, vault="kv1")

    with ThreadPoolExecutor(8) as threads:
        list(threads.map(write, range(8)))
    assert len(web.ok("GET", "/versions", kind=kind)["value"]) == 8


@pytest.mark.parametrize("api", ["REST", "gRPC"])
def test_a_list_survives_a_purge_after_its_page_was_read(api_pool, web, other, monkeypatch, api):
    web.create()
    objects = api_pool.servers[0].services.objects
    list_versions = objects.list_versions

    def list_then_purge(*arguments: Any, **options: Any) -> Any:
        page = list_versions(*arguments, **options)
        other.ok("DELETE")
        other.ok("DELETE", kind="deletedcertificates")
        return page

    monkeypatch.setattr(objects, "list_versions", list_then_purge)
    monkeypatch.setattr(api_pool.servers[0].services.compatibility, "strict_rules", ())  # no empty first page
    if api == "REST":
        assert len(web.ok("GET", "/versions")["value"]) == 1
    else:
        with api_pool.client(partition=0) as client:
            assert len(list(client.list_certificate_versions(f"vaults/kv1/certificates/{web.name}"))) == 1


# -- the last second of 9999, and error messages -------------------------------------------------

LAST_SECOND, LAST_TEXT = 253_402_300_799, "9999-12-31T23:59:59Z"


@pytest.mark.parametrize(
    ("kind", "method", "suffix", "body"),
    [("keys", "POST", "/create", {"kty": "EC"}), ("secrets", "PUT", "", {"value": "v"})],
)
def test_the_last_second_of_9999_is_an_expiry(api_pool, web, kind, method, suffix, body):
    last = nested("attributes.exp", LAST_SECOND)
    assert web.ok(method, suffix, body | last, kind)["attributes"]["exp"] == LAST_SECOND
    assert web.ok("PATCH", "", last, kind)["attributes"]["exp"] == LAST_SECOND
    assert_rejected(web.send("PATCH", "", nested("attributes.exp", LAST_SECOND + 1), kind), "exp")
    where = "--vault", "kv1", "--data-dir", str(api_pool.directory)
    assert LAST_TEXT in mhsm(kind[:-1], "update", web.name, "--expires", LAST_TEXT, "--json", *where).stdout


def test_a_certificate_can_expire_in_the_last_second_of_9999(web):
    web.create(nested("x509_props.validity_months", 100_000), attributes={"exp": LAST_SECOND})
    for kind in ("certificates", "keys", "secrets"):
        assert (
            web.ok("PATCH" if kind == "certificates" else "GET", "", {}, kind)["attributes"]["exp"]
            == LAST_SECOND
        )


@pytest.mark.parametrize("kind", ["secrets", "certificates"])
def test_errors_do_not_call_a_secret_or_certificate_a_key(web, kind):
    too_many_tags = {"tags": {str(number): "" for number in range(16)}}
    replies = [
        web.send(method, "", {}, f"{prefix}{kind}")
        for method in ("GET", "DELETE")
        for prefix in ("", "deleted")
    ]
    web.create() if kind == "certificates" else web.ok("PUT", "", {"value": "v"}, kind)
    backup = web.ok("POST", "/backup", kind=kind)
    replies += [
        web.send("PATCH", "", too_many_tags, kind),
        web.send("GET", f"/{'0' * 32}", kind=kind),
        *(
            web.session.send("POST", f"/{kind}/restore", body, vault="kv1")
            for body in (backup, {"value": "AA"})
        ),
    ]
    for reply in replies:
        assert "key" not in json.dumps(reply.value["error"]).lower().replace("key vault", "")
