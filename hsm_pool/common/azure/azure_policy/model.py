"""Built-in Azure Policy definitions, their assignment with parameters, and their evaluation.

Azure allows no custom data-plane definitions, so each is a predicate and there is no policy language.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from enum import StrEnum
from typing import Any

from security_domain.encoding import field_mismatch

DEFINITIONS_PATH = "/providers/Microsoft.Authorization/policyDefinitions"
FACTS_PATH = "/_mhsm/policyFacts"
"""``GET FACTS_PATH/keys`` lists each key's ``name`` and ``facts``, with the pool's ``now_ms``.

A vault also has ``secrets`` and ``certificates``. Authorization and paging are those of the ordinary list.
"""
MAX_PARAMETER_ITEMS = 1000
MAX_PARAMETER_CHARACTERS = 256
MAX_PARAMETER_INTEGER = 2**31 - 1

Values = Mapping[str, Any]
"""Parameter values by name, without Resource Manager's ``{"value": ...}`` wrapper."""


class Target(StrEnum):
    SECRET = "Microsoft.KeyVault.Data/vaults/secrets"  # noqa: S105
    KEY = "Microsoft.KeyVault.Data/vaults/keys"
    CERTIFICATE = "Microsoft.KeyVault.Data/vaults/certificates"
    HSM_KEY = "Microsoft.ManagedHSM.Data/managedHsms/keys"
    VAULT = "Microsoft.KeyVault/vaults"
    HSM = "Microsoft.KeyVault/managedHSMs"

    @property
    def is_data_plane(self) -> bool:
        return self not in (Target.VAULT, Target.HSM)

    @property
    def collection(self) -> str:
        return self.rpartition("/")[2]

    @property
    def mode(self) -> str:
        return self.partition("/")[0] if self.is_data_plane else "Indexed"


class Effect(StrEnum):
    AUDIT = "Audit"
    DENY = "Deny"
    DISABLED = "Disabled"


@dataclass(frozen=True, slots=True)
class ObjectFacts:
    """The fields of one version of a secret, key or certificate. A missing field is None."""

    target: Target
    created_ms: int
    not_before_ms: int | None = None
    expires_ms: int | None = None
    content_type: str | None = None
    key_type: str | None = None
    """As in the REST API, for example ``RSA-HSM``."""
    key_size: int | None = None
    curve: str | None = None
    scheduled_rotation_ms: int | None = None
    issuer_name: str | None = None
    """The issuer in the certificate's policy: ``Self``, ``Unknown``, or the provider of an issuer object."""
    issuer_common_name: str | None = None
    days_before_expiry: int | None = None
    """The trigger of the certificate's lifetime action, as is ``lifetime_percentage``."""
    lifetime_percentage: int | None = None
    validity_months: int | None = None


@dataclass(frozen=True, slots=True)
class ResourceFacts:
    """A vault or Managed HSM. For a write, ``properties`` are the request's, before defaults apply."""

    target: Target
    properties: Mapping[str, Any]
    api_version: str


@dataclass(frozen=True, slots=True)
class Mismatch:
    """The field that violates a rule. ``actual`` is a JSON value, or None if the field is missing."""

    field: str
    actual: Any
    allowed: str
    """Completes "FIELD must be ...", for example "at least 3072"."""

    def __str__(self) -> str:
        actual = "not set" if self.actual is None else json.dumps(self.actual)
        return f"{self.field} must be {self.allowed}, but is {actual}"


class ParameterError(ValueError):
    """An invalid parameter. ``code`` is Resource Manager's error code."""

    def __init__(self, code: str, message: str) -> None:
        super().__init__(message)
        self.code = code


@dataclass(frozen=True, slots=True)
class Parameter:
    """A definition's parameter. It is required if ``default`` is None."""

    name: str
    type: str
    """``String``, ``Integer``, ``Boolean`` or ``Array`` (of strings)."""
    default: Any = None
    allowed: tuple[Any, ...] = ()
    parse: Callable[[str], object] | None = None
    """Raises ValueError for a string that the rule cannot evaluate."""

    def validate(self, value: object) -> Any:
        """Return the value, with an array as a tuple, or raise ParameterError."""
        if self.type != "Array":
            return self._validate_item(value, self.type)
        if not isinstance(value, list | tuple) or len(value) > MAX_PARAMETER_ITEMS:
            raise self._error(
                "InvalidPolicyParameterType", f"an array of at most {MAX_PARAMETER_ITEMS} strings"
            )
        return tuple(self._validate_item(item, "String") for item in value)

    def _validate_item(self, value: Any, type_name: str) -> Any:
        if type_name == "String" and not (isinstance(value, str) and len(value) <= MAX_PARAMETER_CHARACTERS):
            kind = "an array of strings" if self.type == "Array" else "a string"
            raise self._error(
                "InvalidPolicyParameterType", f"{kind} of at most {MAX_PARAMETER_CHARACTERS} characters"
            )
        if type_name == "Integer" and not (type(value) is int and abs(value) <= MAX_PARAMETER_INTEGER):
            raise self._error("InvalidPolicyParameterType", "a 32-bit integer")
        if type_name == "Boolean" and not isinstance(value, bool):
            raise self._error("InvalidPolicyParameterType", "a boolean")
        if self.allowed and value not in self.allowed:
            raise self._error(
                "PolicyParameterValueNotAllowed",
                f"one of {json.dumps(self.allowed)}, got {json.dumps(value)}",
            )
        if self.parse is not None:
            try:
                self.parse(value)
            except ValueError as error:
                raise self._error("PolicyParameterValueNotAllowed", f"valid: {error}") from error
        return value

    def _error(self, code: str, requirement: str) -> ParameterError:
        return ParameterError(code, f"The policy parameter '{self.name}' must be {requirement}.")


EFFECT = Parameter("effect", "String", "Audit", ("Audit", "Deny", "Disabled"))
AUDIT_EFFECT = Parameter("effect", "String", "Audit", ("Audit", "Disabled"))


def resolve_parameters(parameters: Iterable[Parameter], values: Values) -> dict[str, Any]:
    """Validate the values and add the defaults, or raise ParameterError. Names are case-insensitive."""
    declared = {parameter.name.lower(): parameter for parameter in parameters}
    resolved = {}
    for name, value in values.items():
        parameter = declared.get(name.lower())
        if parameter is None:
            known = ", ".join(parameter.name for parameter in declared.values()) or "none"
            raise ParameterError(
                "UndefinedPolicyParameter", f"The policy parameter {name!r} is not defined. Defined: {known}."
            )
        if parameter.name in resolved:
            raise ParameterError(
                "InvalidPolicyParameters", f"The policy parameter '{parameter.name}' must be given only once."
            )
        resolved[parameter.name] = parameter.validate(value)
    for parameter in declared.values():
        if resolved.setdefault(parameter.name, parameter.default) is None:
            raise ParameterError(
                "MissingPolicyParameter", f"The policy parameter '{parameter.name}' is required."
            )
    return resolved


@dataclass(frozen=True, slots=True)
class Definition:
    """A built-in definition. ``name`` is Azure's GUID."""

    name: str
    version: str
    display_name: str
    target: Target
    check: Callable[[Any, Values, int], Mismatch | None]
    """Takes the target's facts, the parameter values and the current time in milliseconds."""
    parameters: tuple[Parameter, ...]
    effect_parameter: str = "effect"

    @property
    def id(self) -> str:
        return f"{DEFINITIONS_PATH}/{self.name}"

    def assign(self, assignment_id: str, values: Values, *, enforced: bool = True) -> AssignedRule:
        """Raises ParameterError. ``enforced`` is false for the enforcement mode ``DoNotEnforce``."""
        resolved = resolve_parameters(self.parameters, values)
        return AssignedRule(
            assignment_id, self, resolved, Effect(resolved[self.effect_parameter].capitalize()), enforced
        )


def index_by_name(*definitions: Definition) -> Mapping[str, Definition]:
    return {definition.name: definition for definition in definitions}


@dataclass(frozen=True, slots=True)
class AssignedRule:
    """A definition with validated parameters. An assignment of an initiative has one for each member."""

    assignment_id: str
    definition: Definition
    parameters: Values
    effect: Effect
    enforced: bool

    @property
    def assignment_name(self) -> str:
        return self.assignment_id.rpartition("/")[2]

    @property
    def denies(self) -> bool:
        return self.enforced and self.effect is Effect.DENY

    def to_json(self) -> dict[str, Any]:
        return {
            "assignment_id": self.assignment_id,
            "definition": self.definition.name,
            "parameters": {
                name: list(value) if isinstance(value, tuple) else value
                for name, value in self.parameters.items()
            },
            "enforced": self.enforced,
        }

    @staticmethod
    def from_json(document: object, definitions: Mapping[str, Definition]) -> AssignedRule:
        """Raises ValueError for a malformed document, an unknown definition or an invalid parameter."""
        match document:
            case {
                "assignment_id": str(id_),
                "definition": str(name),
                "parameters": dict(values),
                "enforced": bool(enforced),
                **rest,
            }:
                if name not in definitions:
                    raise ValueError(f"policy definition {name!r} is not supported")
                if not rest:
                    return definitions[name].assign(id_, values, enforced=enforced)
        mismatch = field_mismatch(document, ["assignment_id", "definition", "parameters", "enforced"])
        raise ValueError(f"invalid policy rule: {mismatch or 'a field has the wrong type'}")


@dataclass(frozen=True, slots=True)
class Violation:
    rule: AssignedRule
    mismatch: Mismatch

    def __str__(self) -> str:
        definition = self.rule.definition
        return (
            f"Assignment '{self.rule.assignment_name}', definition '{definition.display_name}' "
            f"({definition.name}): {self.mismatch}."
        )

    def to_json(self) -> dict[str, Any]:
        return {
            "assignment_id": self.rule.assignment_id,
            "definition": self.rule.definition.name,
            "display_name": self.rule.definition.display_name,
            "effect": self.rule.effect.value,
            "enforced": self.rule.enforced,
            "field": self.mismatch.field,
            "actual": self.mismatch.actual,
            "allowed": self.mismatch.allowed,
        }


def evaluate(
    rules: Iterable[AssignedRule], facts: ObjectFacts | ResourceFacts, now_ms: int
) -> list[Violation]:
    """Return the violations of all enabled rules for the target, whether or not they deny."""
    return [
        Violation(rule, mismatch)
        for rule in rules
        if rule.definition.target is facts.target
        and rule.effect is not Effect.DISABLED
        and (mismatch := rule.definition.check(facts, rule.parameters, now_ms)) is not None
    ]
