"""The fields of a certificate policy, as the Azure Key Vault REST API names them.

The server and the CLI both use this table to find unknown fields in a policy, so that they can report those
fields instead of silently ignoring them.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Any, Final

Fields = Mapping[str, "Fields | None"]
"""The fields of an object, or of each object in a list. None marks a value that is not inspected."""

POLICY: Final[Fields] = {
    "id": None,
    "attributes": dict.fromkeys(
        ("enabled", "nbf", "exp", "created", "updated", "recoveryLevel", "recoverableDays")
    ),
    "key_props": dict.fromkeys(("exportable", "kty", "key_size", "reuse_key", "crv")),
    "secret_props": {"contentType": None},
    "x509_props": {
        **dict.fromkeys(("subject", "ekus", "key_usage", "validity_months")),
        "sans": dict.fromkeys(("dns_names", "emails", "upns", "ipAddresses", "uris")),
        "basic_constraints": dict.fromkeys(("ca", "path_len_constraint")),
    },
    "lifetime_actions": {
        "trigger": dict.fromkeys(("lifetime_percentage", "days_before_expiry")),
        "action": {"action_type": None},
    },
    "issuer": dict.fromkeys(("name", "cty", "cert_transparency")),
    "platformManaged": None,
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
    for item in value if isinstance(value, list) else [value]:
        for name, inner in item.items() if isinstance(item, Mapping) else ():
            if name not in fields:
                if inner is not None:
                    yield path + name
            elif nested := fields[name]:
                yield from unknown_fields(inner, nested, f"{path}{name}.")
