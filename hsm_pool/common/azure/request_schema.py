"""Ensures that a request field that restricts access is either enforced or rejected, never ignored.

Unknown fields are normally ignored, so that newer clients keep working. However, it would be unsafe to ignore
a field that restricts access or makes a key more secure. So before a route reads a request body,
:func:`checked` compares the body with the route's schema:

- A known field is recognized in any letter case, and null means absent.
- A restriction that the simulator cannot enforce is rejected.
- A restriction in the wrong place or under another spelling (``keyOps``, ``not_before``) is rejected.

Source: the request models of Azure Key Vault (data plane and management) and Microsoft.Authorization.
"""

from __future__ import annotations

import dataclasses
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final

from hsm_pool import limits
from hsm_pool.errors import InvalidField

_NAME_LENGTH_MAX: Final = 64
"""The maximum length of a caller's field name in an error message."""


@dataclass(frozen=True, slots=True)
class Field:
    """Declares a field of a JSON request, for the request's :class:`Schema` and for the OpenAPI document."""

    type: type
    """str, int, bool or dict."""
    description: str = ""
    fields: Fields = dataclasses.field(default_factory=dict)
    """The fields of an object. If there are none, the object's content is not inspected."""
    repeated: bool = False
    """Whether the value is an array of ``type``."""
    required: bool = False
    length_max: int = 0
    """The maximum number of characters in a string, or of entries in an object; 0 for no fixed limit."""


Fields = Mapping[str, Field]


@dataclass(frozen=True, slots=True)
class Unsupported:
    """Marks a request field that asks for a restriction which the simulator cannot enforce.

    The request is rejected unless the field is empty or equals ``default``.
    """

    reason: str
    default: str = ""


class Schema:
    """The known fields of a JSON object, or of each object in a list.

    Args:
        plain: The names of fields whose values are not checked against a schema.
        values_max: The maximum total number of fields and list items in a request body with this schema.
        nested: The remaining fields. Each keyword is a field name. Its value is the Schema of the field's
            content, or Unsupported if the simulator cannot enforce the field.
    """

    def __init__(
        self, *plain: str, values_max: int = limits.REST_BODY_VALUES_MAX, **nested: Schema | Unsupported
    ) -> None:
        self.plain = frozenset(plain)
        self.values_max = values_max
        fields: dict[str, Schema | Unsupported | None] = {**dict.fromkeys(plain), **nested}
        self.by_lower_name = {name.lower(): (name, rule) for name, rule in fields.items()}


def schema_of(
    fields: Fields, values_max: int = limits.REST_BODY_VALUES_MAX, **more: Schema | Unsupported
) -> Schema:
    """Return the schema of declared fields. ``more`` adds or replaces rules."""
    nested = {name: schema_of(field.fields) for name, field in fields.items() if field.fields} | more
    return Schema(*(name for name in fields if name not in nested), values_max=values_max, **nested)


_UNKNOWN: Final = Schema()


def _folded(name: str) -> str:
    return name.lower().replace("_", "").replace("-", "")


_RESTRICTIONS: Final = frozenset(
    map(
        _folded,
        (
            *("enabled", "nbf", "exp", "exportable", "external_key", "release_policy", "immutable", "Hsm"),
            *("kty", "key_size", "public_exponent", "crv", "key_ops", "aad", "nonce", "enc"),
            *("lifetimeActions", "expiryTime", "timeAfterCreate", "timeBeforeExpiry"),
            *("scope", "condition", "delegatedManagedIdentityResourceId"),
            *("assignableScopes", "notActions", "notDataActions"),
            *("accessPolicies", "applicationId", "enableRbacAuthorization", "tokenBindingParameters"),
            *("networkAcls", "defaultAction", "ipRules", "publicNetworkAccess"),
            *("enablePurgeProtection", "softDeleteRetentionInDays"),
            *("required", "server_subject_common_name", "connectivity_mode"),
            # The names that Azure's SDKs and command line give to the fields above.
            *("expires", "expires_on", "expires_in", "not_before", "key_operations", "key_type", "curve"),
            *("size", "hardware_protected", "rotation_policy", "quorum"),
        ),
    )
)
_HARMLESS: Final = {
    "enabled": True,
    **dict.fromkeys(("immutable", "hsm", "hardwareprotected", "enablepurgeprotection"), False),
}
"""For boolean fields that can restrict access, the value that restricts nothing and may therefore be ignored.
"""


def checked(body: dict[str, Any], schema: Schema) -> dict[str, Any]:
    """Validate ``body``; return it with known fields spelled as in ``schema`` and null fields removed.

    Raises:
        InvalidField: The body has an access-restricting field that would be ignored, or is too large or too
            deeply nested.
    """
    if body.keys() <= schema.plain and set(map(type, body.values())) == {str}:
        return body  # the usual cryptographic request
    result: dict[str, Any] = _Walk(schema.values_max).value(body, schema, "", 0)
    return result


class _Walk:
    def __init__(self, values_max: int) -> None:
        self._values_max = self._remaining = values_max

    def value(self, value: Any, schema: Schema | None, path: str, depth: int) -> Any:
        if not isinstance(value, dict | list):
            return value
        self._remaining -= len(value)
        if self._remaining < 0 or depth >= limits.REST_BODY_DEPTH_MAX:
            limit = f"{self._values_max} values and {limits.REST_BODY_DEPTH_MAX} levels of nesting"
            raise InvalidField(f"the request body must have at most {limit}", field="")
        if schema is None:
            for item in value.values() if isinstance(value, dict) else value:
                self.value(item, None, path, depth + 1)
            return value
        if isinstance(value, dict):
            return self._object(value, schema, path, depth + 1)
        return [self.value(item, schema, f"{path}[{index}]", depth + 1) for index, item in enumerate(value)]

    def _object(self, fields: dict[str, Any], schema: Schema, path: str, depth: int) -> dict[str, Any]:
        result: dict[str, Any] = {}
        for given, value in fields.items():
            if value is None:
                continue
            name, rule = schema.by_lower_name.get(given.lower()) or (given, _UNKNOWN)
            field = f"{path}.{given[:_NAME_LENGTH_MAX]}" if path else given[:_NAME_LENGTH_MAX]
            if name in result:
                raise InvalidField(f"{field} must not be given twice", field=field)
            if isinstance(rule, Unsupported):
                if not (
                    _is_empty(value) or (isinstance(value, str) and value.lower() == rule.default.lower())
                ):
                    raise InvalidField(f"{field} must not be set: {rule.reason}", field=field)
                continue
            if rule is _UNKNOWN and _restricts(given, value):
                raise InvalidField(
                    f"{field} would be ignored here: check its spelling and its position in the request",
                    field=field,
                )
            result[name] = self.value(value, rule, field, depth)
        return result


def _is_empty(value: Any) -> bool:
    return isinstance(value, str | list | dict) and not value


def _restricts(name: str, value: Any) -> bool:
    folded = _folded(name)
    return folded in _RESTRICTIONS and not _is_empty(value) and value is not _HARMLESS.get(folded)
