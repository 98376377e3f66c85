"""Validates a template, and deploys its resources in the order of their dependencies.

One thread evaluates a deployment and all its nested deployments, with a coroutine for each resource. A few
worker threads send the requests that write.
"""

from __future__ import annotations

import asyncio
import time
import uuid
from collections import defaultdict
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from datetime import UTC, datetime
from functools import partial
from http import HTTPStatus
from itertools import islice
from typing import Any, Final, NoReturn, TypeVar

import structlog

from hsm_pool import limits
from hsm_pool.cloud import internal_errors
from hsm_pool.cloud.documents import Document
from hsm_pool.cloud.messages import ApiError
from hsm_pool.cloud.resource_manager.deployments import what_if
from hsm_pool.cloud.resource_manager.deployments.client import Client
from hsm_pool.cloud.resource_manager.deployments.history import History, Record, Stopped, timing
from hsm_pool.cloud.resource_manager.deployments.view import View, request_body
from hsm_pool.cloud.resource_manager.fields import location_of, tags_of
from hsm_pool.cloud.resource_manager.policy import enforcement
from hsm_pool.cloud.resource_manager.provider import ArmCall, group_not_found
from hsm_pool.cloud.templates import lenient_json, placeholders
from hsm_pool.cloud.templates.budget import Budget
from hsm_pool.cloud.templates.errors import TemplateError
from hsm_pool.cloud.templates.functions.dates import changing_functions
from hsm_pool.cloud.templates.plan import Definition, Plan
from hsm_pool.cloud.templates.resources import Resource
from hsm_pool.cloud.templates.scopes import Context
from hsm_pool.cloud.templates.template import Pending, has_unknown
from hsm_pool.cloud.templates.type_checks import expect, part
from hsm_pool.cloud.templates.values import is_secure, redact
from hsm_pool.common.azure import arm_json
from hsm_pool.common.azure.resource_ids import GROUP_TYPE, SUBSCRIPTION_TYPE, ResourceId
from hsm_pool.common.json_fields import JsonFields
from hsm_pool.errors import InvalidField

_T = TypeVar("_T")
_STEPS_PER_TURN: Final = 200
_LISTED_MAX: Final = 20
"""The most errors that a deployment's error lists, and the most dependencies that it lists for a resource."""
_NAME_LENGTH_MAX: Final = 64
_log = structlog.get_logger()


class _YieldingBudget(Budget):
    """Releases the interpreter lock often. Otherwise other requests would wait for it after each I/O call."""

    def spend(self, steps: int = 1) -> None:
        before = self.steps
        super().spend(steps)
        if before // _STEPS_PER_TURN != self.steps // _STEPS_PER_TURN:
            time.sleep(0)


class _Unavailable:
    """The cloud of a preview, in which no resource is read."""

    def read(self, *_: object) -> NoReturn:
        raise Pending

    act = secret = read


class _Failure(Exception):
    """A nested deployment failed."""

    def __init__(self, error: Document) -> None:
        super().__init__()
        self.error = error


class _Skipped(Exception):
    """A resource is not deployed because one that it depends on has failed."""


class Runner:
    """Validates, previews or creates the deployment ``call.id``. Raises ApiError if it is invalid."""

    def __init__(self, call: ArmCall, client: Client, view: View, history: History, tenant_id: str) -> None:
        self._client, self._view, self._history = client, view, history
        self._groups: dict[str, Document] = {}
        self._previewed: list[tuple[Resource, Document]] = []
        """The request of each resource, including those of nested deployments."""
        self._resource_count = 0
        self._done: dict[Resource, asyncio.Event] = defaultdict(asyncio.Event)
        self._workers = ThreadPoolExecutor(limits.DEPLOYMENT_REQUESTS_MAX, "deployment")
        with _rejecting(), closing(client):
            body = expect(lenient_json.loads(call.request.body), "object", "the request body")
            self._properties: Document = part(body, "properties", {}, "")
            self._fields = _checked_fields(call.id, body)
            context = Context(
                call.id,
                self._fields.get("location", ""),
                tenant_id,
                call.permissions.caller.object_id,
                self._group,
                client.role_id,
                changing_functions(datetime.now(UTC), uuid.uuid4),
            )
            self._definition = Definition.parse(self._properties, context, view)
            self._is_preview = True
            self._preview_plan = Plan(self._definition, _Unavailable(), _YieldingBudget())
            self._preview(self._preview_plan)
            self._check_policies()
        self._is_preview = False
        self._declared_groups = {
            resource.id.name.lower() for resource, _ in self._previewed if resource.id.type == GROUP_TYPE
        }
        self._record = self._new_record(self._preview_plan, self._fields)

    def validate(self) -> Document:
        """Return the deployment as it would start."""
        found = [{"id": str(resource.id)} for resource, _ in self._previewed]
        self._record.properties |= {"provisioningState": "Succeeded", "validatedResources": found}
        return self._record.document()

    def what_if(self) -> Document:
        with _rejecting(), closing(self._client):
            settings = part(self._properties, "whatIfSettings", {}, "")
            ids_only = part(settings, "resultFormat", "", "whatIfSettings").lower() == "resourceidonly"
            changes = [
                what_if.change(self._client, resource, body, ids_only=ids_only)
                for resource, body in self._previewed
                if not resource.is_deployment
            ]
        diagnostics = self._client.warnings.documents()
        return {"status": "Succeeded", "properties": {"changes": changes, "diagnostics": diagnostics}}

    def begin(self) -> Document:
        """Store the deployment as running, and return it."""
        self._history.begin(self._record)
        return self._record.document()

    def finish(self, release: Callable[[], None]) -> None:
        """Deploy the resources, call ``release``, and store the result."""
        run, record = self._client.run, self._record
        self._client.warnings.clear()
        self._previewed, self._resource_count = [], 0
        self._groups.clear()
        try:
            with self._workers, closing(self._client), suppress(_Failure):
                plan = partial(Plan, self._definition, self._view, _YieldingBudget())
                asyncio.run(self._deploy(plan, record))
            if diagnostics := self._client.warnings.documents():
                record.result["diagnostics"] = diagnostics
        finally:
            release()
            try:
                for scope in run.scopes:
                    self._history.prune(scope)
            except ApiError as error:
                _log.error("deployment history not pruned", reason=str(error))
            self._end(record)
            run.finished.set()

    # -- preview -------------------------------------------------------------------------

    def _preview(self, plan: Plan) -> None:
        """Evaluate all that does not depend on a deployed resource, so that most errors precede any write."""
        self._count(plan)
        deployed = [resource for resource in plan.resources.all if resource.is_deployed]
        bodies = {resource: plan.body(resource, preview=True) for resource in deployed}
        self._previewed += bodies.items()
        for resource, body in bodies.items():
            if resource.id.type == GROUP_TYPE and not has_unknown(body):
                self._groups[resource.id.key] = {"id": str(resource.id), "name": resource.id.name} | body
        for resource, body in bodies.items():
            if resource.is_deployment:
                try:
                    location = (
                        "" if has_unknown(body) else self._nested_fields(resource, body).get("location", "")
                    )
                    self._preview(plan.nested(resource, location, preview=True))
                except Pending:
                    message = "Its resources depend on other resources, so they are not listed."
                    self._client.warn("NestedDeploymentShortCircuited", resource.id, message)
        plan.resources.check_order()
        plan.outputs(preview=True)

    def _check_policies(self) -> None:
        """Reject denied resources before any write. One with unknown values is checked when it is written."""
        denials = [
            denial
            for resource, body in self._previewed
            if resource.id.type.lower() in enforcement.TARGETS
            and not (has_unknown(body) or is_secure(body) or placeholders.origins_of(body))
            and not (resource.condition_origins or resource.id_origins)
            and (denial := self._client.policy_denial(resource.id, resource.api_version, request_body(body)))
        ]
        if denials:
            message = "The template deployment failed because of policy violation. See the details."
            raise ApiError(
                400, "InvalidTemplateDeployment", message, fields={"details": denials[:_LISTED_MAX]}
            )

    def _group(self, target: ResourceId) -> Document:
        if target.key not in self._groups:
            found = self._view.group(target)
            if found is None:
                raise Pending if self._is_preview else group_not_found(target)
            self._groups[target.key] = found
        return self._groups[target.key]

    def _count(self, plan: Plan) -> None:
        self._resource_count += len(plan.resources.all)
        if self._resource_count > (most := limits.DEPLOYMENT_RESOURCES_MAX):
            raise TemplateError(f"a deployment and its nested deployments must have at most {most} resources")

    def _nested_fields(self, resource: Resource, body: Document) -> Document:
        try:
            return _checked_fields(resource.id, redact(request_body(body)))
        except TemplateError as error:
            raise TemplateError(error.message, resource.place) from None

    # -- deployment ----------------------------------------------------------------------

    def _new_record(self, plan: Plan, fields: Document) -> Record:
        deployed = [resource for resource in plan.resources.all if resource.is_deployed]
        properties = {
            "mode": "Incremental",
            "parameters": _public(plan.parameters),
            "providers": _providers(deployed),
            "dependencies": [
                _target(resource) | {"dependsOn": list(map(_target, islice(needed, _LISTED_MAX)))}
                for resource in deployed
                if (needed := [dependency for dependency in resource.dependencies if dependency.is_deployed])
            ],
        }
        return Record(plan.context.id, self._client.run, fields, properties)

    async def _deploy(self, create_plan: Callable[[], Plan], record: Record) -> tuple[Document, list[Any]]:
        """Deploy a template, and put the result into its record. Return its outputs with their secrets."""
        try:
            plan = create_plan()
            record.properties |= {"parameters": _public(plan.parameters)}
            self._count(plan)
            plan.resources.check_order()
            created: list[Document] = []
            errors = await asyncio.gather(
                *(self._visit(plan, resource, record, created) for resource in plan.resources.all)
            )
            self._report_guesses(plan)
            if details := [error for error in errors if error]:
                self._client.run.check()
                message = "At least one resource deployment operation failed. The details have the causes."
                failure = {"code": "DeploymentFailed", "target": str(record.id), "message": message}
                raise _Failure(failure | {"details": details[:_LISTED_MAX]})
            if not all(resource.is_done for resource in plan.resources.all):
                raise _Skipped  # it refers to a failed resource of the enclosing template
            if record is self._record:
                await self._send(self._client.check_references, [item["id"] for item in created])
            try:
                outputs = await self._when_ready(plan.owner, plan.outputs)
            except TemplateError as error:
                error.code = "DeploymentOutputEvaluationFailed"
                raise
            await self._publish(plan, outputs)
        except Exception as error:  # noqa: BLE001 - a deployment must end, whatever went wrong
            state = "Canceled" if isinstance(error, Stopped) else "Failed"
            cause = self._error(error)
            record.result = {"provisioningState": state, "error": cause}
            raise _Failure(cause) from None
        record.result = {"provisioningState": "Succeeded", "outputResources": created}
        record.result |= {"outputs": _public(outputs)} if outputs else {}
        return outputs, created

    def _report_guesses(self, plan: Plan) -> None:
        for effect, origins in plan.guesses.items():
            self._client.warnings.add_placeholder("PlaceholderDecided", plan.context.id, effect, origins)
        plan.guesses.clear()

    async def _publish(self, plan: Plan, outputs: dict[str, Document]) -> None:
        """Report the outputs that differ from Azure's, and store their marks for other deployments."""
        target, warnings = plan.context.id, self._client.warnings
        visible = {name: item for name, item in outputs.items() if not item["type"].startswith("Secure")}
        # Modules often take the name of a secret from a secure object, and return its id.
        public = {
            text.lower() for item in plan.resources.all for text in (str(item.id), item.id.name, item.name)
        }
        secure = {name: item["value"] for name, item in visible.items() if is_secure(item)}
        if leaked := ", ".join(name for name, value in secure.items() if str(value).lower() not in public):
            message = (
                "Azure would show the secure values in these outputs to every reader of the deployment: "
                f"{leaked}. They are masked here. Declare the outputs as secure, or remove them."
            )
            warnings.add("SecureValueInOutput", target, message)
        if not plan.owner:  # a module's outputs are reported where its parent uses them
            for name, item in outputs.items():
                if origins := placeholders.origins_of(item):
                    effect = f"The output {name} has a placeholder"
                    warnings.add_placeholder("PlaceholderUsed", target, effect, origins)
        if visible:
            await self._send(self._view.save_marks, target, {"properties": {"outputs": visible}})

    async def _visit(
        self, plan: Plan, resource: Resource, record: Record, created: list[Document]
    ) -> Document | None:
        """Deploy a resource after its dependencies, unless one of them fails. Return its own error."""
        operation_id = uuid.uuid4().hex[:16].upper()
        report = partial(_report, record, operation_id, resource)
        started = time.monotonic()
        try:
            for dependency in list(resource.dependencies):
                await self._require(dependency)
            if resource.is_deployed:
                body = await self._when_ready(resource, partial(plan.body, resource))
                started = time.monotonic()
                report(started, "Running")
                status = await self._write(plan, resource, body, created)
                if status:
                    report(started, "Succeeded", statusCode=_status_name(status))
                else:
                    del record.operations[operation_id]
            resource.is_done = True
        except _Skipped:
            record.operations.pop(operation_id, None)
        except Exception as error:  # noqa: BLE001 - the other resources continue
            cause = self._error(error) | {"target": str(resource.id)}
            cause["message"] = f"{resource.type} '{resource.name}': {cause['message']}"
            if (
                cause["code"] == "ResourceGroupNotFound"
                and resource.id.group.lower() in self._declared_groups
            ):
                cause["message"] += " The template creates this group. Add it, or its module, to dependsOn."
            status = error.response.status if isinstance(error, ApiError) else HTTPStatus.BAD_REQUEST
            message = {"status": "Failed", "error": cause}
            state = "Canceled" if isinstance(error, Stopped) else "Failed"
            report(started, state, statusCode=_status_name(status), statusMessage=message)
            return cause
        finally:
            self._done[resource].set()
        return None

    async def _write(
        self, plan: Plan, resource: Resource, body: Document, created: list[Document]
    ) -> int | None:
        """Return the status, or None if a placeholder prevented the request."""
        if not resource.is_deployment:
            status, resource.result = await self._send(self._view.write, resource, body)
            self._groups.pop(resource.id.key, None)
            if status:
                created.append({"id": str(resource.id)})
            return status
        fields = self._nested_fields(resource, body)
        try:
            await self._send(self._client.check_write, resource.id)
        except ApiError as error:  # a placeholder can name its resource group
            status, resource.result = self._view.skip_rejected(error, resource, {})
            return status
        nested = await self._when_ready(resource, partial(plan.nested, resource, fields.get("location", "")))
        record = self._new_record(nested, fields)
        await self._send(self._history.begin, record)
        try:
            outputs, inner = await self._deploy(lambda: nested, record)
        finally:
            await self._send(self._end, record)
            self._view.invalidate()
        created += inner
        resource.result = record.document()
        resource.result["properties"]["outputs"] = outputs
        return HTTPStatus.OK

    async def _when_ready(self, resource: Resource | None, compute: Callable[[], _T]) -> _T:
        """Evaluate a part of a resource, and first wait for each resource that it turns out to refer to."""
        while True:  # each round waits for another resource
            try:
                return compute()
            except Pending as pending:
                assert resource
                resource.wait_for(pending.resource)
                await self._require(pending.resource)

    async def _require(self, resource: Resource) -> None:
        await self._done[resource].wait()
        if not resource.is_done:
            raise _Skipped

    async def _send(self, function: Callable[..., _T], *arguments: Any) -> _T:
        return await asyncio.get_running_loop().run_in_executor(self._workers, function, *arguments)

    def _end(self, record: Record) -> None:
        try:
            self._history.end(record)
        except ApiError as error:  # it then reads as interrupted
            _log.error("deployment result not stored", reason=str(error))

    def _error(self, error: Exception) -> Document:
        match error:
            case _Failure():
                return dict(error.error)
            case _Skipped():
                return {
                    "code": "DependencyFailed",
                    "message": "A resource that it refers to was not deployed.",
                }
            case ApiError():
                return dict(error.document)
            case TemplateError():
                return {"code": error.code, "message": f"{error}."}
        return self._error(internal_errors.report(error, "deployment"))


@contextmanager
def _rejecting() -> Iterator[None]:
    try:
        yield
    except TemplateError as error:
        raise ApiError(400, error.code, f"Deployment template validation failed: {error}.") from None


def _checked_fields(target: ResourceId, body: Document) -> Document:
    """Check a deployment's id, and return its ``location`` and ``tags``."""
    if target.parent.type not in {GROUP_TYPE, SUBSCRIPTION_TYPE}:
        message = "a deployment must be at a resource group or at the subscription"
        raise TemplateError(message, code="InvalidDeployment")
    if len(target.name) > _NAME_LENGTH_MAX or not all(
        char.isalnum() or char in "-_.()" for char in target.name
    ):
        rule = f"at most {_NAME_LENGTH_MAX} letters, digits, hyphens, underscores, periods and parentheses"
        raise TemplateError(f"a deployment's name must have {rule}", code="InvalidDeployment")
    given = arm_json.lowercase(JsonFields(body))
    try:
        fields: Document = {} if target.group else {"location": location_of(given)}
        return fields | ({"tags": tags} if (tags := tags_of(given, {})) else {})
    except InvalidField as error:
        raise TemplateError(error.message, code="InvalidDeployment") from None


def _public(values: dict[str, Document]) -> Document:
    """Return parameters or outputs without their secrets."""
    return {
        name: {"type": entry["type"]}
        | ({} if entry["type"].startswith("Secure") else {"value": redact(entry["value"])})
        for name, entry in values.items()
    }


def _providers(resources: list[Resource]) -> list[Document]:
    found: dict[str, set[str]] = defaultdict(set)
    for resource in resources:
        namespace, _, name = resource.type.partition("/")
        found[namespace].add(name)
    return [
        {"namespace": namespace, "resourceTypes": [{"resourceType": name} for name in sorted(names)]}
        for namespace, names in found.items()
    ]


def _target(resource: Resource) -> Document:
    return {"id": str(resource.id), "resourceType": resource.type, "resourceName": resource.name}


def _status_name(status: int) -> str:
    return HTTPStatus(status).phrase.replace(" ", "")


def _report(
    record: Record, operation_id: str, resource: Resource, started: float, state: str, **result: Any
) -> None:
    properties = {"provisioningOperation": "Create", "provisioningState": state, **timing(started), **result}
    record.operations[operation_id] = {
        "id": str(record.id.child("operations", operation_id)),
        "operationId": operation_id,
        "properties": properties | {"targetResource": _target(resource)},
    }
