"""The secret and certificate routes of a vault, for the OpenAPI document.

Request bodies come from the declarations in ``api/rest/object_fields.py``.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from hsm_pool.partition.api.rest import object_fields
from hsm_pool.partition.core.certificates import certificate_policy_fields
from hsm_pool.partition.core.objects.ids import ObjectKind
from hsm_pool.tools.openapi import schemas
from hsm_pool.tools.openapi.exchanges import Exchange, shared_exchanges
from hsm_pool.tools.openapi.schemas import (
    Schema,
    declared_fields,
    declared_object,
    flag,
    one_of,
    ref,
    response_object,
    text,
)

_ID: Final = {"id": text("URL of the resource")}
_ATTRIBUTES: Final = response_object(
    schemas.STATE, declared_fields(object_fields.VALIDITY) | schemas.RECOVERY
)


def _components(name: str, in_items: Mapping[str, Schema], more: Mapping[str, Schema]) -> dict[str, Schema]:
    """Return one kind's response objects. ``more`` are the optional fields that list items do not have."""
    required, optional = {**_ID, "attributes": _ATTRIBUTES}, {"tags": schemas.TAGS, **in_items}
    return {
        name: response_object(required, {**optional, **more}),
        f"{name}Item": response_object(required, optional),
        f"Deleted{name}": response_object(required | schemas.DELETION, {**optional, **more}),
        f"Deleted{name}Item": response_object(required | schemas.DELETION, optional),
    }


_KEY_ID: Final = {"kid": text("URL of the certificate's key")}
_KEEP_ORDER: Final = {"preserveCertOrder": flag("Whether the chain is stored in the given order")}
COMPONENTS: Final[Mapping[str, Schema]] = {
    **_components(
        "Secret",
        declared_fields(object_fields.SECRET_PROPERTIES) | {"managed": flag("Whether a certificate owns it")},
        {
            "value": text("Only in the response to a read or a set request"),
            "previousVersion": text("Previous version of a certificate's secret"),
            **_KEY_ID,
        },
    ),
    **_components(
        "Certificate",
        {"x5t": schemas.base64url("SHA-1 thumbprint"), "subject": text("Always empty")},
        {
            "cer": text("DER in base64"),
            "sid": text("URL of the certificate's secret"),
            "policy": ref("CertificatePolicy"),
            "pending": response_object(_ID),
            **_KEY_ID,
            **_KEEP_ORDER,
        },
    ),
    "CertificatePolicy": declared_object(certificate_policy_fields.POLICY),
    "CertificateOperation": response_object(
        {
            **_ID,
            **declared_fields({"issuer": certificate_policy_fields.POLICY["issuer"]}),
            "csr": text("Certificate signing request; DER in base64"),
            "cancellation_requested": flag("Whether the operation was cancelled"),
            "status": one_of("Operation status", ["inProgress", "completed", "cancelled", "failed"]),
            "request_id": text("Id of the operation"),
        },
        {
            "status_details": text("Status message"),
            "target": text("URL of the issued certificate"),
            "error": response_object({"code": text("Reason"), "message": text("Error message")}),
            **_KEEP_ORDER,
        },
    ),
    "Contacts": response_object(_ID, declared_fields(object_fields.CONTACTS)),
    "Issuer": response_object(_ID, declared_fields(object_fields.ISSUER)),
}

_SECRET: Final = "/secrets/<name>"  # noqa: S105
_CERTIFICATE: Final = "/certificates/<name>"
_ISSUER: Final = "/certificates/issuers/<name>"
_OPERATION: Final = ref("CertificateOperation")
_POLICY: Final = {"issuer": {"name": "Self"}, "key_props": {"kty": "EC"}, "x509_props": {"subject": "CN=web"}}
_ISSUER_BODY: Final = declared_object(object_fields.ISSUER)

EXCHANGES: Final[Mapping[str, Exchange]] = {
    **shared_exchanges(ObjectKind.SECRET),
    f"GET {_SECRET}": Exchange("Read a secret with its value", ref("Secret"), query=("outContentType",)),
    f"PUT {_SECRET}": Exchange(
        "Create a secret or a new version of it",
        ref("Secret"),
        declared_object(object_fields.SET_SECRET),
        [{"value": "text", "contentType": "text/plain", "tags": {"used": "for tests"}}],
    ),
    f"PATCH {_SECRET}": Exchange(
        "Update a secret version; omitted fields keep their values",
        ref("Secret"),
        declared_object(object_fields.UPDATE_SECRET),
        [{"attributes": {"enabled": True}}],
    ),
    **shared_exchanges(ObjectKind.CERTIFICATE, "includePending"),
    f"POST {_CERTIFICATE}/create": Exchange(
        "Create a certificate or a new version of it",
        _OPERATION,
        declared_object(object_fields.CREATE_CERTIFICATE),
        [{"policy": _POLICY}],
        status=202,
    ),
    f"POST {_CERTIFICATE}/import": Exchange(
        "Import a certificate with its private key",
        ref("Certificate"),
        declared_object(object_fields.IMPORT_CERTIFICATE),
        [{"value": "MIIK", "pwd": "PASSWORD"}],
    ),
    f"PATCH {_CERTIFICATE}": Exchange(
        "Update a certificate version; omitted fields keep their values",
        ref("Certificate"),
        declared_object(object_fields.UPDATE_CERTIFICATE),
        [{"attributes": {"enabled": True}}],
    ),
    f"GET {_CERTIFICATE}/policy": Exchange("Read the policy of a certificate", ref("CertificatePolicy")),
    f"PATCH {_CERTIFICATE}/policy": Exchange(
        "Update the policy of a certificate", ref("CertificatePolicy"), ref("CertificatePolicy"), [_POLICY]
    ),
    f"GET {_CERTIFICATE}/pending": Exchange(
        "Read a certificate operation", _OPERATION, query=("request_id",)
    ),
    f"PATCH {_CERTIFICATE}/pending": Exchange(
        "Cancel a certificate operation",
        _OPERATION,
        declared_object(object_fields.CANCEL_OPERATION),
        [{"cancellation_requested": True}],
    ),
    f"DELETE {_CERTIFICATE}/pending": Exchange("Delete a certificate operation", _OPERATION),
    f"POST {_CERTIFICATE}/pending/merge": Exchange(
        "Merge a chain that an external CA signed",
        ref("Certificate"),
        declared_object(object_fields.MERGE_CERTIFICATE),
        [{"x5c": ["MIIC"]}],
        status=201,
    ),
    "PUT /certificates/contacts": Exchange(
        "Set the certificate contacts",
        ref("Contacts"),
        declared_object(object_fields.CONTACTS),
        [{"contacts": [{"email": "pki@example.com"}]}],
    ),
    "GET /certificates/contacts": Exchange("Read the contacts", ref("Contacts"), may_be_absent=True),
    "DELETE /certificates/contacts": Exchange("Delete the contacts", ref("Contacts"), may_be_absent=True),
    "GET /certificates/issuers": Exchange("List all issuers", schemas.page(ref("Issuer"))),
    f"PUT {_ISSUER}": Exchange("Set an issuer", ref("Issuer"), _ISSUER_BODY, [{"provider": "Test"}]),
    f"PATCH {_ISSUER}": Exchange("Update an issuer", ref("Issuer"), _ISSUER_BODY, [{"provider": "Test"}]),
    f"GET {_ISSUER}": Exchange("Read an issuer", ref("Issuer")),
    f"DELETE {_ISSUER}": Exchange("Delete an issuer", ref("Issuer")),
}
