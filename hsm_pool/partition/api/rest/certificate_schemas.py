"""Request schemas of the certificate routes; see :mod:`hsm_pool.common.request_schema`."""

from __future__ import annotations

from typing import Final

from hsm_pool.common.request_schema import Schema, Unsupported
from hsm_pool.partition.core.certificates import certificate_policy_fields
from hsm_pool.partition.core.certificates.certificate_policy_fields import Fields

_VALUES_MAX: Final = 12_000
"""The maximum number of JSON values in a request. It is enough for a certificate policy in which every list
has its maximum length.
"""


def _schema(fields: Fields) -> Schema:
    """Return a request schema that accepts the names in ``fields``.

    The schema rejects the camelCase and Azure CLI spellings of those names, with an error that gives the
    correct name.
    """
    spellings = {name.replace("_", ""): name for name in fields if "_" in name}
    spellings |= {other: name for other, name in certificate_policy_fields.AZ_NAMES.items() if name in fields}
    nested: dict[str, Schema | Unsupported] = {
        other: Unsupported(f"the REST API calls this field {name}") for other, name in spellings.items()
    }
    nested |= {name: _schema(inner) for name, inner in fields.items() if inner}
    return Schema(*(name for name, inner in fields.items() if not inner), values_max=_VALUES_MAX, **nested)


POLICY: Final = _schema(certificate_policy_fields.POLICY)
_ATTRIBUTES: Final = Schema("enabled", "nbf", "exp")
CERTIFICATE: Final = Schema(
    "tags",
    "preserveCertOrder",
    "value",
    "pwd",
    values_max=_VALUES_MAX,
    attributes=_ATTRIBUTES,
    policy=POLICY,
)
"""The schema of create, import and update requests."""
MERGE: Final = Schema(
    "x5c",
    "tags",
    attributes=_ATTRIBUTES,
    policy=Unsupported("a merge uses the stored policy; update it first"),
)
ISSUER: Final = Schema("provider", "credentials", "org_details", attributes=Schema("enabled"))
