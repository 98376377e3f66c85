"""Makes the field names and enumerations of a request body case-insensitive, as they are in Azure.

After normalization, a route can read each field under its documented name, and gets each enumeration value in
its documented spelling. User data, such as tags, is never changed. Some enumerations are not handled here,
because the code that parses them already ignores case: key types, certificate policies, rotation actions and
Resource Manager properties.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Any, Final

from hsm_pool.errors import InvalidField
from hsm_pool.partition.core.access import roles
from hsm_pool.partition.core.certificates import certificate_policy
from hsm_pool.partition.core.model import Curve, KeyOperation
from hsm_pool.partition.services.keys.azure_fields import (
    ALGORITHM_NAMES,
    DERIVE_KEY,
    KEY_TRANSPORT_NAMES,
    RELEASE_POLICY_CONTENT_TYPE,
)

_NAME_LENGTH_MAX: Final = 64
"""The maximum length of a caller's field name in an error message."""
_USER_DATA: Final = frozenset({"tags", "platformmanaged"})
"""Fields whose content is stored as the caller wrote it."""


def _by_lower(words: Iterable[str]) -> Mapping[str, str]:
    return {word.lower(): word for word in words}


_ENUMERATIONS: Final = {
    "alg": _by_lower(ALGORITHM_NAMES),
    "enc": _by_lower(KEY_TRANSPORT_NAMES),
    "crv": _by_lower(curve.azure_name for curve in Curve if curve is not Curve.NONE),
    "key_ops": _by_lower((*(operation.azure_name for operation in KeyOperation), DERIVE_KEY)),
    "dataactions": roles.ACTION_SPELLINGS,
    "notdataactions": roles.ACTION_SPELLINGS,
    "connectivity_mode": _by_lower(("Public", "PrivateEndpoint")),
    "issuer.name": _by_lower((certificate_policy.SELF, certificate_policy.UNKNOWN)),
    "release_policy.contenttype": _by_lower((RELEASE_POLICY_CONTENT_TYPE,)),
}
"""The documented spelling of each enumeration value, keyed by the lowercase ``field`` or ``parent.field``.
Unknown values are left unchanged, so that the routes can reject them.
"""
_CRYPTO_FIELDS: Final = frozenset({"alg", "value", "digest", "iv", "aad", "tag"})


class _Fields(dict[str, Any]):
    """A JSON object with case-insensitive lookup. Iteration yields the names as the client sent them."""

    def __init__(self, fields: Mapping[str, Any], names: Mapping[str, str]) -> None:
        super().__init__(fields)
        self._names = names

    def __contains__(self, name: object) -> bool:
        return isinstance(name, str) and super().__contains__(self._given(name))

    def __getitem__(self, name: str) -> Any:
        return super().__getitem__(self._given(name))

    def get(self, name: str, default: Any = None) -> Any:
        return super().get(self._given(name), default)

    def _given(self, name: str) -> str:
        return self._names.get(name.lower(), name)


def normalize(body: dict[str, Any]) -> dict[str, Any]:
    """Return a view of a request body in which field names and enum values are case-insensitive.

    The size of ``body`` must already have been checked against ``request_bounds``.

    Raises:
        InvalidField: An object has two spellings of one field.
    """
    if body.keys() <= _CRYPTO_FIELDS and isinstance(alg := body.get("alg"), str) and alg in ALGORITHM_NAMES:
        return body  # the usual cryptographic request
    return _object(body, "", "")


def _object(given: Mapping[str, Any], parent: str, path: str) -> dict[str, Any]:
    fields, names = dict(given), dict[str, str]()
    for name, value in given.items():
        if value is None:
            continue
        lower, field = name.lower(), path + name[:_NAME_LENGTH_MAX]
        if names.setdefault(lower, name) != name:
            raise InvalidField(
                f"{field} must not be given twice: field names ignore letter case", field=field
            )
        if lower not in _USER_DATA:
            words = _ENUMERATIONS.get(lower) or _ENUMERATIONS.get(f"{parent}.{lower}")
            fields[name] = _value(value, lower[:_NAME_LENGTH_MAX], field, words)
    return _Fields(fields, names)


def _value(value: Any, name: str, field: str, words: Mapping[str, str] | None) -> Any:
    if isinstance(value, dict):
        return _object(value, name, f"{field}.")
    if isinstance(value, list):
        return [_value(item, name, f"{field}[{index}]", words) for index, item in enumerate(value)]
    return words.get(value.lower(), value) if words and isinstance(value, str) else value
