"""Computes the requests and outputs of a deployment, as the resources that they refer to become available."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial
from http import HTTPStatus
from typing import Any, Final, Protocol

from hsm_pool import limits
from hsm_pool.cloud.messages import ApiError
from hsm_pool.cloud.templates import placeholders, scopes
from hsm_pool.cloud.templates.budget import Budget
from hsm_pool.cloud.templates.errors import TemplateError
from hsm_pool.cloud.templates.resources import Resource, Resources
from hsm_pool.cloud.templates.signatures import ArgumentError, Function
from hsm_pool.cloud.templates.template import Evaluation, Pending, Template, Unknown, has_unknown, quoted
from hsm_pool.cloud.templates.type_checks import Fields, expect, join, part
from hsm_pool.cloud.templates.values import Placeholder, field, mark, object_like, reveal
from hsm_pool.common.azure.resource_ids import ResourceId

_TEMPLATE_FIELDS: Final = {
    *("type", "name", "apiversion", "scope", "subscriptionid", "resourcegroup", "existing"),
    *("condition", "copy", "dependson", "resources", "comments", "metadata"),
}
"""The fields of a resource that are not part of its request."""


class Cloud(Protocol):
    """Reads what a template refers to. In a preview, each method may raise ``Pending``."""

    def read(self, target: ResourceId, api_version: str) -> Fields:
        """Return a resource."""

    def act(self, target: ResourceId, action: str, api_version: str, body: Fields | None) -> Any:
        """Return the result of an action such as ``listKeys``, marked as secure."""

    def secret(self, vault_id: str, name: str, version: str, place: str) -> str:
        """Return the value of a Key Vault reference."""


@dataclass(frozen=True, slots=True)
class Definition:
    """The parts of a deployment's request that determine what is deployed."""

    template: Any
    arguments: Fields
    context: scopes.Context
    place: str = ""

    @classmethod
    def parse(cls, properties: Fields, context: scopes.Context, cloud: Cloud, place: str = "") -> Definition:
        """Validate the ``properties`` of a deployment, and read its Key Vault references.

        ``properties`` has no expressions other than in the template. For a nested deployment, ``place`` is
        its place in the outermost template.
        """
        for name in ("templateLink", "parametersLink"):
            if field(properties, name) is not None:
                message = f"{name} is not supported, because nothing is fetched. Include its content instead"
                raise TemplateError(message, place)
        for name in ("onErrorDeployment", "externalInputs", "extensionConfigs"):
            if field(properties, name):
                raise TemplateError(f"{name} is not supported", place)
        if part(properties, "mode", "Incremental", place).lower() != "incremental":
            raise TemplateError("mode must be Incremental. Complete mode is not supported", place)
        given = part(properties, "parameters", {}, place)
        if len(given) > limits.TEMPLATE_PARAMETERS_MAX:
            raise TemplateError(f"at most {limits.TEMPLATE_PARAMETERS_MAX} parameters are allowed", place)
        at = join(place, "parameters")
        arguments = {name: _argument(item, cloud, join(at, name)) for name, item in given.items()}
        return cls(field(properties, "template"), arguments, context, place and join(place, "template"))


class Plan:
    """One deployment of a template. Whoever deploys a resource sets its ``result`` and ``is_done``.

    A method raises ``Pending`` if it needs a resource that is not done, and ``TemplateError`` if the
    template is invalid.

    For a nested deployment, ``parent`` is the enclosing plan and the deployment's resource in it, and
    ``outer`` says whether its expressions use that plan's parameters and functions. Both share the
    ``budget``.
    """

    def __init__(
        self,
        definition: Definition,
        cloud: Cloud,
        budget: Budget,
        parent: tuple[Plan, Resource] | None = None,
        *,
        outer: bool = False,
    ) -> None:
        self.context, self.budget, self._cloud = definition.context, budget, cloud
        self._outer = parent[0] if parent and outer else None
        self._depth: int = parent[0]._depth + 1 if parent else 0
        if self._depth > limits.DEPLOYMENT_DEPTH_MAX:
            message = f"deployments must be nested at most {limits.DEPLOYMENT_DEPTH_MAX} levels deep"
            raise TemplateError(message, definition.place)
        self._template = Template(
            definition.template, definition.arguments, definition.context, budget, definition.place
        )
        self.parameters = {} if outer else self._template.parameters()
        self._evaluation = parent[1].evaluation if parent and outer else self._template.evaluation
        self.guesses = self._evaluation.guesses
        self.owner = parent[1] if parent else None
        self.resources = Resources(self._template, self._evaluation, self.owner)
        self._functions = _RuntimeFunctions(self._list)
        self._functions["reference"] = Function(
            self._reference, "string string? string?", derives=False, takes_placeholders=True
        )
        self._functions["references"] = Function(self._references, "string string?", derives=False)

    def body(self, resource: Resource, *, preview: bool = False) -> Fields:
        """Return a resource's request body, without null fields.

        A preview has ``Unknown`` for each pending value, and adds the implicit dependencies.
        """
        skipped = _TEMPLATE_FIELDS | ({"properties"} if resource.is_deployment else set())
        fields = {name: item for name, item in resource.source.items() if name.lower() not in skipped}
        value = self._runtime(resource, preview).value(fields, resource.place)
        body: Fields = without_nulls(expect(value, "object", resource.place))
        return body

    def nested(self, resource: Resource, location: str, *, preview: bool = False) -> Plan:
        place = join(resource.place, "properties")
        source = part(resource.source, "properties", {}, resource.place)
        # The enclosing template computes such a template, and the nested one evaluates what was escaped.
        is_computed = isinstance(field(source, "template"), str)
        fields = {name: item for name, item in source.items() if is_computed or name.lower() != "template"}
        properties = self._runtime(resource, preview).value(fields, place)
        if any(isinstance(item, Unknown) for item in properties.values()):
            raise Pending
        properties["template"] = field(properties if is_computed else source, "template")
        default = "inner" if field(self._template.source, "languageVersion") else "outer"
        scope = part(part(properties, "expressionEvaluationOptions", {}, place), "scope", default, place)
        if scope.lower() not in {"inner", "outer", "notspecified"}:
            raise TemplateError("expressionEvaluationOptions.scope must be inner or outer", place)
        context = replace(self.context, id=resource.id, location=location)
        definition = Definition.parse(properties, context, self._cloud, place)
        outer = scope.lower() != "inner" and not is_computed
        return Plan(definition, self._cloud, self.budget, (self, resource), outer=outer)

    def outputs(self, *, preview: bool = False) -> dict[str, Fields]:
        """Return the ``type`` and ``value`` of each output. A preview omits those that are pending."""
        types, outputs = self._template.types, {}
        evaluation = self._evaluation.with_functions(self._functions)
        if preview:
            evaluation = replace(evaluation, on_pending=lambda _: None)
        for name, output in self._template.section("outputs").items():
            place = join(join(self._template.place, "outputs"), name)
            condition = evaluation.value(field(expect(output, "object", place), "condition", True), place)
            is_wanted, origins = placeholders.guess_as(condition, "bool"), placeholders.origins_of(condition)
            if isinstance(condition, Unknown) or not (
                expect(is_wanted, "bool", join(place, "condition")) or origins
            ):
                continue
            if not is_wanted:
                value = placeholders.opaque(*origins)
            elif loop := part(output, "copy", {}, place):
                value = evaluation.loop(loop, "", join(place, "copy"))
            else:
                value = evaluation.value(field(output, "value"), join(place, "value"))
            if not has_unknown(value):
                value = types.check(placeholders.derive(value, origins), output, place)
                outputs[name] = {"type": types.name(output, value, place), "value": value}
        return outputs

    def _runtime(self, resource: Resource, preview: bool) -> Evaluation:
        def depend(pending: Pending) -> None:
            if pending.resource:
                resource.depend_on(pending.resource)

        return replace(
            resource.evaluation.with_functions(self._functions), on_pending=depend if preview else None
        )

    def _find(self, name: str) -> Resource | None:
        """Return the resource of this template, or of the enclosing one, after it is done."""
        matches = self.resources.find(name) or []
        self.budget.spend(len(matches))
        matches = [match for match in matches if match.is_deployed] or matches
        if len({match.id.key for match in matches}) > 1:
            raise ArgumentError(f"the name {quoted(name)} matches several resources; use a resource id")
        if not matches:
            return self._outer._find(name) if self._outer else None
        if not matches[0].is_done:
            raise Pending(matches[0])
        return matches[0]

    def _locate(self, name: str, resource: Resource | None, api_version: str) -> tuple[ResourceId, str]:
        if resource and resource.id.pairs:
            return resource.id, api_version or resource.api_version
        if resource or "/" not in name or not api_version:
            raise ArgumentError(
                f"the resource {quoted(name)} must be defined in the template with a valid name, "
                "or be given by its id and an API version"
            )
        path = name if name.startswith("/") else f"{self.context.id.parent}/providers/{reveal(name)}"
        return scopes.parse_id(path), reveal(api_version)

    def _reference(self, name: str | Placeholder, api_version: Any = "", full: Any = "") -> Any:
        api_version, full = (placeholders.guess_as(text, "string") for text in (api_version, full))
        return self._read(name, partial(self._state, api_version=api_version, full=full))

    def _read(self, name: str | Placeholder, read: Callable[[str, Resource | None], Any]) -> Any:
        """Read from a resource. If a placeholder selected it, it may be missing or be the wrong one."""
        text, origins = placeholders.guess_as(name, "string"), placeholders.origins_of(name)
        try:
            resource = self._find(text)
            if resource and not resource.is_deployed:
                origins = placeholders.merge(origins, resource.id_origins, resource.condition_origins)
            result = read(text, resource)
        except (TemplateError, ApiError) as error:
            if not origins or (isinstance(error, ApiError) and error.response.status != HTTPStatus.NOT_FOUND):
                raise
            return placeholders.opaque(*origins)
        if origins:
            self.budget.scan(result)
        return placeholders.derive(result, origins)

    def _references(self, name: str, full: str = "") -> Any:
        found = self.resources.symbols.get(name.lower())
        if found is None:
            raise ArgumentError(f"the symbolic name {quoted(name)} is not defined")
        self.budget.spend(len(found))
        if waiting := next((resource for resource in reversed(found) if not resource.is_done), None):
            raise Pending(waiting)
        wanted = [
            resource for resource in found if resource.is_deployed or field(resource.source, "existing")
        ]
        states = [self._state(name, resource, "", full) for resource in wanted]
        if origins := self.resources.symbol_origins.get(name.lower(), ()):
            self.budget.scan(states)
        return placeholders.derive(states, origins)

    def _state(self, name: str, resource: Resource | None, api_version: str, full: str) -> Any:
        target, api_version = self._locate(name, resource, api_version)
        state = (
            resource.result if resource and resource.is_deployed else self._cloud.read(target, api_version)
        )
        if full.lower() != "full":
            return placeholders.for_missing(state, "properties") or state.get("properties", {})
        added = {
            "apiVersion": api_version,
            "resourceId": str(target).partition("/providers/")[2],
            "subscriptionId": target.subscription,
            "resourceGroupName": target.group,
        }
        return object_like(state, state | added)

    def _list(self, action: str, name: str | Placeholder, api_version: Any, body: Any = None) -> Any:
        api_version, body = (
            placeholders.guess_as(api_version, "string"),
            placeholders.guess_as(body, "object"),
        )
        return self._read(name, partial(self._act, action, api_version, placeholders.resolve(body)))

    def _act(
        self, action: str, api_version: str, body: Fields | None, name: str, resource: Resource | None
    ) -> Any:
        if resource and resource.is_deployment and action == "listoutputswithsecurevalues":
            if missing := placeholders.for_missing(resource.result, "properties"):
                return missing
            outputs = resource.result.get("properties", {}).get("outputs", {})
            return {key: output["value"] for key, output in outputs.items()}
        target, api_version = self._locate(name, resource, api_version)
        return self._cloud.act(target, action, api_version, body)


class _RuntimeFunctions(dict[str, Function]):
    """The functions that read resources. Every name that starts with ``list`` is an action."""

    def __init__(self, act: Callable[..., Any]) -> None:
        super().__init__()
        self._act = act

    def __missing__(self, name: str) -> Function:
        if not name.startswith("list") or "." in name:
            raise KeyError(name)
        return Function(
            partial(self._act, name), "string string object?", derives=False, takes_placeholders=True
        )


def _argument(given: Any, cloud: Cloud, place: str) -> Any:
    if isinstance(given, Unknown):
        return given
    if isinstance(given, Placeholder):
        fields = placeholders.guess_as(given, "object")
        if not fields or field(fields, "reference"):
            return placeholders.opaque(*given.origins, secure=bool(fields))
        return placeholders.derive(field(fields, "value"), given.origins)
    reference = field(expect(given, "object", place), "reference")
    if reference is None:
        if field(given, "expression") is not None:
            raise TemplateError("a parameter must have a value or a reference, not an expression", place)
        return field(given, "value")
    if has_unknown(reference):
        return Unknown()
    if origins := placeholders.origins_of(reference):
        return placeholders.opaque(*origins, secure=True)
    at = join(place, "reference")
    vault_id = part(part(expect(reference, "object", at), "keyVault", {}, at), "id", "", join(at, "keyVault"))
    name, version = (part(reference, key, "", at) for key in ("secretName", "secretVersion"))
    try:
        value = mark(cloud.secret(reveal(vault_id), reveal(name), reveal(version), place))
        return placeholders.recognize(value, f"the secret {quoted(name)}")
    except Pending:
        return Unknown()


def without_nulls(value: Any) -> Any:
    if isinstance(value, Placeholder):
        return replace(value, guess=without_nulls(value.guess), known_items=without_nulls(value.known_items))
    if isinstance(value, dict):
        return {name: without_nulls(item) for name, item in value.items() if item is not None}
    return list(map(without_nulls, value)) if isinstance(value, list) else value
