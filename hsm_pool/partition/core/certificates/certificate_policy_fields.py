"""The fields of a certificate policy, as the Azure Key Vault REST API names them.

The server, the CLI and seeds use this table to report unknown fields in a policy instead of silently ignoring
them. The OpenAPI document is generated from it.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, Final

from hsm_pool.common.azure.request_schema import Field, Fields

_ATTRIBUTES: Final = {
    "enabled": Field(bool),
    **dict.fromkeys(("nbf", "exp", "created", "updated"), Field(int)),
    "recoveryLevel": Field(str),
    "recoverableDays": Field(int),
}
_KEY: Final = {
    "exportable": Field(bool, "Whether the certificate's secret contains the private key"),
    "kty": Field(str, "RSA, RSA-HSM, EC or EC-HSM"),
    "key_size": Field(int, "Size in bits"),
    "reuse_key": Field(bool, "Whether a renewal uses the same key"),
    "crv": Field(str, "Curve of an EC key"),
}
_NAMES: Final = dict.fromkeys(
    ("dns_names", "emails", "upns", "ipAddresses", "uris"), Field(str, repeated=True)
)
_X509: Final = {
    "subject": Field(str, "Distinguished name"),
    "ekus": Field(str, "OIDs of extended key usages", repeated=True),
    "key_usage": Field(str, repeated=True),
    "validity_months": Field(int),
    "sans": Field(dict, "Subject alternative names", _NAMES),
    "basic_constraints": Field(dict, fields={"ca": Field(bool), "path_len_constraint": Field(int)}),
}
_LIFETIME_ACTION: Final = {
    "trigger": Field(dict, fields={"lifetime_percentage": Field(int), "days_before_expiry": Field(int)}),
    "action": Field(dict, fields={"action_type": Field(str, "AutoRenew or EmailContacts")}),
}
_ISSUER: Final = {
    "name": Field(str, "Self, Unknown or the name of an issuer in the vault"),
    "cty": Field(str, "Certificate type"),
    "cert_transparency": Field(bool),
}
POLICY: Final[Fields] = {
    "id": Field(str, "URL of the policy"),
    "attributes": Field(dict, fields=_ATTRIBUTES),
    "key_props": Field(dict, fields=_KEY),
    "secret_props": Field(dict, fields={"contentType": Field(str, "Format of the certificate's secret")}),
    "x509_props": Field(dict, fields=_X509),
    "lifetime_actions": Field(dict, fields=_LIFETIME_ACTION, repeated=True),
    "issuer": Field(dict, fields=_ISSUER),
    "platformManaged": Field(dict, "Stored as received"),
}

AZ_NAMES: Final = {
    "issuerparameters": "issuer",
    "certificatetype": "cty",
    "certificatetransparency": "cert_transparency",
    "keyproperties": "key_props",
    "keytype": "kty",
    "curve": "crv",
    "secretproperties": "secret_props",
    "x509certificateproperties": "x509_props",
    "subjectalternativenames": "sans",
    "validityinmonths": "validity_months",
    "notbefore": "nbf",
    "expires": "exp",
}
"""Maps ``az`` field names to REST API names, where they differ by more than case and underscores."""


def unknown_fields(value: Any, fields: Fields = POLICY, path: str = "") -> Iterator[str]:
    """Yield the path of each field in ``value`` that is not a known policy field. Null fields are ignored."""
    items = value if isinstance(value, list) else [value]
    for item in items:
        if not isinstance(item, Mapping):
            continue
        for name, inner in item.items():
            if name not in fields:
                if inner is not None:
                    yield path + name
            elif nested := fields[name].fields:
                yield from unknown_fields(inner, nested, f"{path}{name}.")
