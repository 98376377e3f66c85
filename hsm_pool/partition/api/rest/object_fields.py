"""Declares the request bodies of the secret and certificate routes.

``restrictions`` derives the request schemas from these declarations, and ``tools.openapi`` the OpenAPI
document.
"""

from __future__ import annotations

from typing import Final

from hsm_pool import limits
from hsm_pool.common.azure.request_schema import Field, Fields
from hsm_pool.common.azure.secret_properties import PROPERTIES
from hsm_pool.partition.core.certificates.certificate_policy_fields import POLICY

_ENABLED: Final = {"enabled": Field(bool, "Whether it can be used")}
VALIDITY: Final[Fields] = {
    **_ENABLED,
    "nbf": Field(int, "Not valid before; seconds since 1970"),
    "exp": Field(int, "Not valid after; seconds since 1970"),
}
_COMMON: Final = {
    "attributes": Field(dict, fields=VALIDITY),
    "tags": Field(dict, "Any names, with string values", length_max=limits.TAGS_MAX),
}

# -- secrets ---------------------------------------------------------------------------------

SECRET_PROPERTIES: Final[Fields] = {
    declared.rest_name: Field(str, declared.description, length_max=declared.length_max)
    for declared in PROPERTIES
}
UPDATE_SECRET: Final[Fields] = {**SECRET_PROPERTIES, **_COMMON}
SET_SECRET: Final[Fields] = {
    "value": Field(str, f"At most {limits.SECRET_BYTES_MAX} bytes in UTF-8", required=True),
    **UPDATE_SECRET,
}

# -- certificates ----------------------------------------------------------------------------

UPDATE_CERTIFICATE: Final[Fields] = {"policy": Field(dict, fields=POLICY), **_COMMON}
_KEEP_ORDER: Final = {"preserveCertOrder": Field(bool, "Whether to store the chain in the given order")}
CREATE_CERTIFICATE: Final[Fields] = {**UPDATE_CERTIFICATE, **_KEEP_ORDER}
IMPORT_CERTIFICATE: Final[Fields] = {
    "value": Field(str, "The certificate and its private key: PEM, or PFX in base64", required=True),
    "pwd": Field(str, "Password of the private key"),
    **CREATE_CERTIFICATE,
}
MERGE_CERTIFICATE: Final[Fields] = {
    "x5c": Field(str, "The signed chain; DER in base64", repeated=True, required=True),
    **_COMMON,
    **_KEEP_ORDER,
}
CANCEL_OPERATION: Final[Fields] = {"cancellation_requested": Field(bool, "Must be true", required=True)}
CONTACTS: Final[Fields] = {
    "contacts": Field(dict, fields=dict.fromkeys(("email", "name", "phone"), Field(str)), repeated=True)
}
_ADMINISTRATOR: Final = dict.fromkeys(("first_name", "last_name", "email", "phone"), Field(str))
_ORGANIZATION: Final = {"id": Field(str), "admin_details": Field(dict, fields=_ADMINISTRATOR, repeated=True)}
ISSUER: Final[Fields] = {
    "provider": Field(str, "Test for the vault's own CA; other providers are never contacted"),
    "credentials": Field(dict, fields={"account_id": Field(str)}),
    "org_details": Field(dict, fields=_ORGANIZATION),
    "attributes": Field(dict, fields=_ENABLED),
}
