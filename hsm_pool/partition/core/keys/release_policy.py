"""Parses and evaluates Azure release policies: trusted attestation authorities and required claims.

Source: Azure Key Vault and Managed HSM, "secure key release policy grammar", version 1.0.0::

    {"version": "1.0.0", "anyOf": [{"authority": "https://...", "allOf": [
        {"claim": "a.b", "equals": "value"},
        {"anyOf": [{"claim": "c", "equals": 1}, {"claim": "d", "equals": true}]}]}]}

Dots in a claim name select nested objects. A condition fails if its claim is missing or is inside an array.
Azure's service accepts only the ``equals`` operator, although its grammar lists more. The pool also uses this
grammar for the policy that decides which partitions may join it. That policy may also use
``greaterOrEquals``, to require a minimum firmware security version.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Any, Final

from hsm_pool import limits
from hsm_pool.errors import InvalidField
from security_domain.encoding import field_mismatch

VERSION: Final = "1.0.0"
EQUALS: Final = "equals"
GREATER_OR_EQUALS: Final = "greaterOrEquals"
AZURE_OPERATORS: Final = frozenset({EQUALS})
ADMISSION_OPERATORS: Final = frozenset({EQUALS, GREATER_OR_EQUALS})


class PolicyNotMet(Exception):
    """The claims do not meet the policy. The message describes the first condition that failed."""

    def __init__(self, message: str, claim: str = "") -> None:
        super().__init__(message)
        self.claim = claim
        """The name of the claim in that condition; empty if the policy does not list the authority."""


@dataclass(frozen=True, slots=True)
class ClaimCondition:
    claim: str
    operator: str
    value: str | int | float | bool


@dataclass(frozen=True, slots=True)
class AllOf:
    conditions: tuple[Condition, ...]


@dataclass(frozen=True, slots=True)
class AnyOf:
    conditions: tuple[Condition, ...]


Condition = ClaimCondition | AllOf | AnyOf


@dataclass(frozen=True, slots=True)
class Authority:
    """An attestation authority, and the conditions that its claims must meet."""

    authority: str
    condition: AllOf | AnyOf


@dataclass(frozen=True, slots=True)
class ReleasePolicy:
    """A parsed release policy. It is met if the conditions of any one authority are met."""

    authorities: tuple[Authority, ...]


def parse(
    document: bytes | str, operators: frozenset[str] = AZURE_OPERATORS, *, label: str = "release policy"
) -> ReleasePolicy:
    """Parse and validate a key release policy in UTF-8 JSON. Error messages call it ``label``.

    Raises:
        InvalidField: The document is malformed or exceeds a limit. The message names the invalid field.
    """
    parser = _Parser(operators, label)
    data = document if isinstance(document, bytes) else document.encode(errors="replace")
    if len(data) > limits.RELEASE_POLICY_BYTES_MAX:
        raise parser.invalid(f"must not exceed {limits.RELEASE_POLICY_BYTES_MAX} bytes", "")
    try:
        value = json.loads(
            data.decode(), object_pairs_hook=_reject_duplicates, parse_constant=_reject_constant
        )
    except json.JSONDecodeError as error:
        where = f"line {error.lineno}, column {error.colno}"
        raise parser.invalid(f"must be valid JSON, but has a syntax error at {where}", "") from None
    except (ValueError, RecursionError):
        raise parser.invalid("must be valid JSON with no duplicate fields", "") from None
    return parser.policy(value)


def same_authority(name: str, other: str) -> bool:
    """Compare authority URLs, ignoring a trailing slash: Microsoft writes them with and without one."""
    return name.removesuffix("/") == other.removesuffix("/")


def require(policy: ReleasePolicy, authority: str, claims: Mapping[str, Any]) -> None:
    """Check that the claims meet a policy. ``authority`` is their verified issuer.

    Raises:
        PolicyNotMet: The policy does not name this authority, or the claims do not meet the conditions of any
            of its entries for the authority.
    """
    entries = [entry for entry in policy.authorities if same_authority(entry.authority, authority)]
    if not entries:
        raise PolicyNotMet(f"the policy does not name the authority {authority} as a trusted issuer")
    unmet = _first_unmet(AnyOf(tuple(entry.condition for entry in entries)), claims)
    if unmet:
        message = f"{unmet.claim}: {unmet.operator} {json.dumps(unmet.value)} is required"
        raise PolicyNotMet(message, unmet.claim)


def _first_unmet(condition: Condition, claims: Mapping[str, Any]) -> ClaimCondition | None:
    """Return the first comparison that makes ``condition`` fail, or None if the claims meet it."""
    match condition:
        case AllOf(conditions):
            return next((unmet for item in conditions if (unmet := _first_unmet(item, claims))), None)
        case AnyOf(conditions):
            failures = [_first_unmet(item, claims) for item in conditions]
            return failures[0] if all(failures) else None
        case ClaimCondition(claim, operator, wanted):
            found = _find(claims, claim)
            met = _equal(found, wanted) if operator == EQUALS else _at_least(found, wanted)
            return None if met else condition


def _find(claims: Mapping[str, Any], name: str) -> Any:
    found: Any = claims
    for part in name.split("."):
        if not isinstance(found, Mapping) or part not in found:
            return None
        found = found[part]
    return found


def _is_number(value: Any) -> bool:
    return isinstance(value, int | float) and not isinstance(value, bool)


def _equal(found: Any, wanted: str | float | bool) -> bool:
    """Compare values of one JSON type, or a Boolean or numeric claim with its JSON text, such as "0".

    Source of the exception: the live tests of the Go SDK and of Microsoft's sidecar for confidential
    containers release keys with such policies.
    """
    if isinstance(found, bool | int | float) and isinstance(wanted, str):
        return wanted == json.dumps(found)
    same_type = type(found) is type(wanted) or (_is_number(found) and _is_number(wanted))
    return same_type and bool(found == wanted)


def _at_least(found: Any, wanted: Any) -> bool:
    return _is_number(found) and _is_number(wanted) and bool(found >= wanted)


class _Parser:
    """Parses one release policy, and enforces the limit on its total number of conditions."""

    def __init__(self, operators: frozenset[str], label: str) -> None:
        self._operators = operators
        self._label = label
        self._count = 0

    def invalid(self, text: str, where: str) -> InvalidField:
        """Return the error for the field at the path ``where``, or for the whole policy if that is empty."""
        prefix = f"{self._label}, {where}" if where else self._label
        return InvalidField(f"{prefix}: {text}", field="release_policy")

    def _check_fields(
        self, value: Any, where: str, required: Sequence[str], one_of: Sequence[str] = ()
    ) -> None:
        if mismatch := field_mismatch(value, required, one_of):
            raise self.invalid(mismatch, where)
        if one_of and len(value) != len(required) + 1:
            raise self.invalid(f"must have exactly one of these fields: {', '.join(one_of)}", where)

    def policy(self, value: Any) -> ReleasePolicy:
        self._check_fields(value, "", ["version", "anyOf"])
        if value["version"] != VERSION:
            raise self.invalid(f'must be "{VERSION}"', "version")
        entries = self._list(value["anyOf"], "anyOf")
        return ReleasePolicy(tuple(self._authority(entry, f"anyOf[{i}]") for i, entry in enumerate(entries)))

    def _authority(self, value: Any, where: str) -> Authority:
        self._check_fields(value, where, ["authority"], ["allOf", "anyOf"])
        name = self._text(value["authority"], f"{where}.authority")
        return Authority(name, self._group({k: v for k, v in value.items() if k != "authority"}, where, 1))

    def _group(self, value: dict[str, Any], where: str, depth: int) -> AllOf | AnyOf:
        if depth > limits.RELEASE_POLICY_DEPTH_MAX:
            raise self.invalid(
                f"must not be nested deeper than {limits.RELEASE_POLICY_DEPTH_MAX} levels", where
            )
        ((name, items),) = value.items()
        where = f"{where}.{name}"
        found = self._list(items, where)
        conditions = tuple(self._condition(item, f"{where}[{i}]", depth + 1) for i, item in enumerate(found))
        return AllOf(conditions) if name == "allOf" else AnyOf(conditions)

    def _condition(self, value: Any, where: str, depth: int) -> Condition:
        if not isinstance(value, dict):
            raise self.invalid("must be an object", where)
        if "claim" not in value and ("allOf" in value or "anyOf" in value):
            self._check_fields(value, where, [], ["allOf", "anyOf"])
            return self._group(value, where, depth)
        self._check_fields(value, where, ["claim"], sorted(self._operators))
        (operator,) = set(value) - {"claim"}
        wanted = value[operator]
        if not isinstance(wanted, str | int | float | bool):
            raise self.invalid("must be a string, a number, true or false", f"{where}.{operator}")
        if operator == GREATER_OR_EQUALS and not _is_number(wanted):
            raise self.invalid("must be a number", f"{where}.{operator}")
        return ClaimCondition(self._text(value["claim"], f"{where}.claim"), operator, wanted)

    def _list(self, value: Any, where: str) -> list[Any]:
        if not isinstance(value, list) or not value:
            raise self.invalid("must be a nonempty array", where)
        self._count += len(value)
        if self._count > limits.RELEASE_POLICY_CONDITIONS_MAX:
            raise self.invalid(
                f"the policy must not have more than {limits.RELEASE_POLICY_CONDITIONS_MAX} conditions", where
            )
        return value

    def _text(self, value: Any, where: str) -> str:
        if not isinstance(value, str) or not 1 <= len(value) <= limits.RELEASE_POLICY_NAME_LENGTH_MAX:
            raise self.invalid(
                f"must be a string of 1 to {limits.RELEASE_POLICY_NAME_LENGTH_MAX} characters", where
            )
        return value


def _reject_duplicates(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    fields = dict(pairs)
    if len(fields) != len(pairs):
        raise ValueError("a JSON object has a duplicate field")
    return fields


def _reject_constant(name: str) -> Any:
    raise ValueError(f"{name} is not a valid JSON number")
