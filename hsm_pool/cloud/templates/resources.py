"""Expands a template's resources, and finds the order in which they can be deployed."""

from __future__ import annotations

import graphlib
from collections import defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any, Final

from hsm_pool import limits
from hsm_pool.cloud.templates import placeholders, scopes, values
from hsm_pool.cloud.templates.errors import TemplateError
from hsm_pool.cloud.templates.template import Evaluation, Pending, Template, quoted
from hsm_pool.cloud.templates.type_checks import Fields, expect, join, part
from hsm_pool.common.azure.resource_ids import ResourceId

_EDGES_PER_STEP: Final = 4
_CYCLE_NAMES_MAX: Final = 10
_RESOURCE_STEPS: Final = 20


@dataclass(eq=False, slots=True)
class Resource:
    """A resource of a template, or one iteration of its loop."""

    source: Fields
    place: str
    evaluation: Evaluation
    owner: Resource | None
    """The nested deployment whose template declares it."""
    is_deployed: bool
    """False if it is ``existing``, or its condition is false."""
    id: ResourceId = field(default_factory=ResourceId)
    """Empty for a resource that is not deployed and has no valid name."""
    type: str = ""
    name: str = ""
    api_version: str = ""
    dependencies: dict[Resource, None] = field(default_factory=dict)
    """An ordered set."""
    is_done: bool = False
    result: Fields = field(default_factory=dict)
    condition_origins: placeholders.Origins = ()
    """The placeholders that decided whether it is deployed, including those of enclosing deployments."""
    scope_origins: placeholders.Origins = ()
    """The placeholders in its type, scope or parent."""
    name_origins: placeholders.Origins = ()

    @property
    def id_origins(self) -> placeholders.Origins:
        return placeholders.merge(self.scope_origins, self.name_origins)

    @property
    def label(self) -> str:
        return f"{self.type} '{self.name}'"[:400] if self.type else self.place

    @property
    def is_deployment(self) -> bool:
        return self.id.type.lower() == scopes.DEPLOYMENT_TYPE.lower()

    def depend_on(self, other: Resource) -> Resource:
        """Add a dependency. Return the dependent: this resource, or its owner in the other's template."""
        dependent = self
        while dependent.owner and dependent.owner is not other.owner:
            dependent = dependent.owner
        dependent.dependencies[other] = None
        return dependent

    def wait_for(self, other: Resource) -> None:
        """Add a dependency that was found during the deployment, and fail if it closes a cycle."""
        dependent, seen, unvisited = self.depend_on(other), {other}, [other]
        while unvisited:
            current = unvisited.pop()
            if current is dependent:
                raise _cycle_error([dependent, other])
            self.evaluation.budget.spend(1 + len(current.dependencies) // _EDGES_PER_STEP)
            waiting = [other for other in current.dependencies if not other.is_done and other not in seen]
            seen.update(waiting)
            unvisited += waiting


class Resources:
    """The resources of one template, with their explicit dependencies.

    Raises:
        TemplateError: A resource is invalid.
        Pending: In a preview, a name, condition or count depends on an unknown parameter.
    """

    def __init__(self, template: Template, evaluation: Evaluation, owner: Resource | None) -> None:
        self.all: list[Resource] = []
        self.symbols: dict[str, list[Resource]] = {}
        """The resources of each lower-case symbolic name, such as ``vault``, ``keys`` or ``keys[0]``."""
        self.symbol_origins: dict[str, placeholders.Origins] = {}
        """The placeholders that decided which resources the symbolic name of a loop has."""
        self._names: dict[str, list[Resource]] = defaultdict(list)
        self._scope, self._owner, self._budget = template.context.id.parent, owner, evaluation.budget
        self._expand_all(template.source, template.place, evaluation, None)
        for resource in self.all:
            if resource.is_deployed or (resource.id.pairs and values.field(resource.source, "existing")):
                self._add_dependencies(resource)

    def find(self, name: str) -> list[Resource] | None:
        """Return the resources that a symbolic name, loop name, resource name or id denotes."""
        key = scopes.parse_id(name).key if name.startswith("/") else name.lower()
        return self.symbols.get(key, self._names.get(key))

    def check_order(self) -> None:
        """Fail if the dependencies have a cycle."""
        try:
            graphlib.TopologicalSorter({resource: resource.dependencies for resource in self.all}).prepare()
        except graphlib.CycleError as error:
            raise _cycle_error(error.args[1][:0:-1]) from None

    def _expand_all(
        self, source: Fields, place: str, evaluation: Evaluation, parent: Resource | None
    ) -> None:
        declared, place = values.field(source, "resources"), join(place, "resources")
        if isinstance(declared, dict):
            for symbol, item in declared.items():
                self._expand(item, join(place, symbol), evaluation, parent, symbol.lower())
        elif declared is not None or parent is None:
            for index, item in enumerate(expect(declared, "array", place)):
                self._expand(item, f"{place}[{index}]", evaluation, parent, "")

    def _expand(
        self, source: Any, place: str, evaluation: Evaluation, parent: Resource | None, symbol: str
    ) -> None:
        self._charge(expect(source, "object", place))
        if loop := part(source, "copy", {}, place):
            at = join(place, "copy")
            name = evaluation.part(loop, "name", "", at)
            count = evaluation.count(loop, at)
            iterations = evaluation.iterations(count, ("", name))
            resources = [self._add(source, place, iteration, parent) for iteration in iterations]
            self._names[name.lower()].extend(resources)
            self._serialize(resources, loop, evaluation, at)
            if symbol:
                self.symbol_origins[symbol] = placeholders.merge(
                    placeholders.origins_of(count),
                    *(item.condition_origins + item.id_origins for item in resources),
                )
                self._budget.scan([symbol] * len(resources))
                self.symbols |= {f"{symbol}[{index}]": [resource] for index, resource in enumerate(resources)}
        else:
            resources = [self._add(source, place, evaluation, parent)]
        if symbol:
            self.symbols[symbol] = resources

    def _charge(self, source: Fields) -> None:
        self._budget.spend(_RESOURCE_STEPS + len(source))
        self._budget.lookup(source, "")

    def _serialize(self, resources: list[Resource], loop: Fields, evaluation: Evaluation, place: str) -> None:
        mode = evaluation.part(loop, "mode", "parallel", place).lower()
        size = evaluation.part(loop, "batchSize", 1, place)
        if mode not in {"serial", "parallel"} or size < 1:
            raise TemplateError("mode must be serial or parallel, and batchSize must be at least 1", place)
        for index in range(size, len(resources) if mode == "serial" else 0):
            start = index - index % size
            self._budget.spend(size // _EDGES_PER_STEP)
            resources[index].dependencies |= dict.fromkeys(resources[start - size : start])

    def _add(self, source: Fields, place: str, evaluation: Evaluation, parent: Resource | None) -> Resource:
        self._charge(source)
        if len(self.all) >= limits.TEMPLATE_RESOURCES_MAX:
            raise TemplateError(f"a template must have at most {len(self.all)} resources", place)
        condition = evaluation.tracked_part(source, "condition", True, place)
        is_wanted = placeholders.resolve(condition)
        is_deployed = is_wanted and not part(source, "existing", False, place)
        resource = Resource(source, place, evaluation, self._owner, is_deployed)
        self.all.append(resource)
        guessed = placeholders.origins_of(condition)
        inherited = self._owner.condition_origins if self._owner else ()
        resource.condition_origins = placeholders.merge(guessed, evaluation.origins, inherited)
        try:
            self._identify(resource, parent)
        except (TemplateError, Pending) as error:
            if is_deployed and resource.id_origins and isinstance(error, TemplateError):
                resource.is_deployed = False
                evaluation.guesses[f"{resource.label} was not deployed, as its id is invalid"] = (
                    resource.id_origins
                )
            elif is_deployed:  # the name of an unused resource is often invalid, for example empty
                raise
        if guessed:
            evaluation.guesses[
                f"The condition of {resource.label} was taken to be {str(is_wanted).lower()}"
            ] = guessed
        is_duplicate = is_deployed and any(
            other.is_deployed for other in self._names.get(resource.id.key, ())
        )
        if is_duplicate and not resource.id_origins:
            raise TemplateError(f"the resource '{resource.id}' is defined more than once", place)
        for name in set(_names_of(resource)):
            self._names[name.lower()].append(resource)
        self._expand_all(source, place, evaluation, resource)
        return resource

    def _identify(self, resource: Resource, parent: Resource | None) -> None:
        version = values.reveal(resource.evaluation.part(resource.source, "apiVersion", "", resource.place))
        parts = [
            resource.evaluation.tracked_part(resource.source, key, "", resource.place)
            for key in ("name", "type", "subscriptionId", "resourceGroup", "scope")
        ]
        name, type_name, subscription, group, scope = values.reveal(placeholders.resolve(parts))
        resource.name_origins = placeholders.origins_of(parts[0])
        resource.scope_origins = placeholders.merge(
            placeholders.origins_of(parts if "/" in name else parts[1:]),
            parent.id_origins if parent else (),
            self._owner.scope_origins if self._owner else (),
        )
        if parent and "." not in type_name.partition("/")[0]:
            type_name, name = f"{parent.type}/{type_name}", f"{parent.name}/{name}"
            self._budget.scan([type_name, name])
        resource.type, resource.name, resource.api_version = type_name, name, version
        base = scopes.scope_path(self._scope, subscription, group)
        if scope:
            base = scope if scope.startswith("/") else f"{base}/providers/{scope}"
        try:
            path = scopes.resource_path(base, type_name, name.split("/"))
            resource.id = scopes.parse_id(path)
        except TemplateError as error:
            raise TemplateError(error.message, join(resource.place, "name")) from None
        if not version:
            raise TemplateError("apiVersion must be set", resource.place)
        if options := values.field(resource.source, "@options"):
            names = ", ".join(expect(options, "object", resource.place))[:100]
            raise TemplateError(f"resource options are not supported: {names}", resource.place)

    def _add_dependencies(self, resource: Resource) -> None:
        place = join(resource.place, "dependsOn")
        entries = resource.evaluation.tracked_part(resource.source, "dependsOn", [], resource.place)
        is_guessed = bool(placeholders.origins_of(entries))
        for entry in placeholders.resolve(entries):
            for name in entry if isinstance(entry, list) else [entry]:
                matches = self.find(expect(name, "string", place))
                if matches is None and is_guessed:
                    continue
                if matches is None:
                    raise TemplateError(f"the resource {quoted(name)} is not defined in the template", place)
                self._budget.spend(1 + len(matches) // _EDGES_PER_STEP)
                # A short name can match both a resource and its child.
                others = [match for match in matches if match is not resource] or matches
                resource.dependencies |= dict.fromkeys(others)


def _names_of(resource: Resource) -> Iterator[str]:
    yield from (resource.name, resource.name.rpartition("/")[2], f"{resource.type}/{resource.name}")
    if resource.id.pairs:
        yield from (resource.id.key, str(resource.id).partition("/providers/")[2])


def _cycle_error(cycle: list[Resource]) -> TemplateError:
    names = " -> ".join(f"'{resource.type}/{resource.name}'"[:300] for resource in cycle[:_CYCLE_NAMES_MAX])
    return TemplateError(f"circular dependency between the resources {names}", cycle[0].place)
