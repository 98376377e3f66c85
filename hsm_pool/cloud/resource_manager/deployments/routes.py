"""The resource type ``Microsoft.Resources/deployments``, at a resource group and at the subscription."""

from __future__ import annotations

import re
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import replace
from functools import partial
from typing import TYPE_CHECKING, Final

from hsm_pool import limits
from hsm_pool.cloud.documents import Document, DocumentStore
from hsm_pool.cloud.messages import ApiError, Request, Response
from hsm_pool.cloud.resource_manager.app_references import AppReferences
from hsm_pool.cloud.resource_manager.deployments.history import TYPE, History, Run
from hsm_pool.cloud.resource_manager.first_pool import FirstPool
from hsm_pool.cloud.resource_manager.provider import POLL_SOON, ArmCall, ResourceType
from hsm_pool.common.azure.resource_ids import GROUP_TYPE, ResourceId
from hsm_pool.common.process.threads import try_start

if TYPE_CHECKING:
    from hsm_pool.cloud.resource_manager.deployments.runner import Runner

Guard = Callable[[Request, Callable[[], Response]], Response]
"""Runs a request after it has applied the pool's latest reset. See ``Resets.serve``."""
_TEMPLATE_PATH: Final = re.compile(
    r"/subscriptions/[^/?]+(?:/resourcegroups/[^/?]+)?/providers/microsoft\.resources/deployments/"
)


def carries_template(target: str) -> bool:
    """Return whether a request's target is one whose body may be as large as a template."""
    return _TEMPLATE_PATH.search(target.partition("?")[0].lower()) is not None


class Deployments:
    """Thread-safe."""

    def __init__(
        self,
        tenant_id: str,
        documents: DocumentStore,
        first_pool: FirstPool,
        guard: Guard,
        references: AppReferences,
    ) -> None:
        self.history = History(documents)
        self._tenant_id = tenant_id
        self._documents = documents
        self._first_pool = first_pool
        self._guard = guard
        self._references = references
        self._slots = threading.BoundedSemaphore(limits.DEPLOYMENTS_RUNNING_MAX)

    def types(self) -> Sequence[ResourceType]:
        child = partial(ResourceType, needs_parent=False)
        return [
            ResourceType(TYPE, self._find, self._list, self._put, delete=self._delete, get=self._get),
            child(f"{TYPE}/validate", post=self._validate),
            child(f"{TYPE}/whatIf", post=self._what_if),
            child(f"{TYPE}/cancel", post=self._cancel),
            child(f"{TYPE}/operationStatuses", get=self._status),
            *(
                child(f"{parent}/operations", self._find_operation, self._operations)
                # Azure's clients omit the provider from this path in a resource group.
                for parent in (TYPE, f"{GROUP_TYPE}/deployments")
            ),
        ]

    def _put(self, call: ArmCall) -> Response:
        with ExitStack() as stack:
            stack.enter_context(self._slot())
            self.history.require_idle(call.id)
            runner = self._runner(call, call.id)
            document = runner.begin()
            release = stack.pop_all().close
        thread = threading.Thread(target=runner.finish, args=(release,), name="deployment", daemon=True)
        if not try_start(thread):
            runner.finish(release)  # the deployment is already stored as running
        document["properties"]["provisioningState"] = "Accepted"
        status = call.id.child("operationStatuses", document["properties"]["correlationId"])
        return Response(201, document, {"Azure-AsyncOperation": call.url(status), **POLL_SOON})

    def _validate(self, call: ArmCall) -> Response:
        with self._slot():
            return Response(200, self._runner(call, call.id.parent).validate())

    def _what_if(self, call: ArmCall) -> Response:
        with self._slot():
            return Response(200, self._runner(call, call.id.parent).what_if())

    def _runner(self, call: ArmCall, target: ResourceId) -> Runner:
        # Imported here so that a pool without deployments does not load the template language.
        from hsm_pool.cloud.resource_manager.deployments import client, runner, view

        call.to(target).require_group()
        sender = client.Client(call, Run(self._documents), self._first_pool, self._guard, self._references)
        resources = view.View(sender, self._documents)
        return runner.Runner(replace(call, id=target), sender, resources, self.history, self._tenant_id)

    @contextmanager
    def _slot(self) -> Iterator[None]:
        if not self._slots.acquire(blocking=False):
            message = f"At most {limits.DEPLOYMENTS_RUNNING_MAX} deployments can run at once. Try again."
            raise ApiError(429, "TooManyRequests", message, {"Retry-After": "2"})
        try:
            yield
        finally:
            self._slots.release()

    def _entry(self, target: ResourceId) -> Document:

        entry = self.history.entry(target.parent.child(TYPE, target.name))
        if entry is None:
            raise ApiError(404, "DeploymentNotFound", f"Deployment '{target.name}' could not be found.")
        return entry

    def _find(self, call: ArmCall) -> Document | None:
        entry = self.history.entry(call.id)
        return entry and entry["deployment"]

    def _get(self, call: ArmCall) -> Response:
        document = self._entry(call.id)["deployment"]
        return Response(204) if call.request.method == "HEAD" else Response(200, document)

    def _list(self, call: ArmCall) -> list[Document]:
        return self.history.deployments(call.id.parent)

    def _status(self, call: ArmCall) -> Response:
        properties = self._entry(call.id.parent)["deployment"]["properties"]
        status = {"status": properties["provisioningState"]}
        if "error" in properties:
            status["error"] = properties["error"]
        return Response(200, status, POLL_SOON if status["status"] == "Running" else {})

    def _operations(self, call: ArmCall) -> list[Document]:
        return list(self._entry(call.id.parent)["operations"])

    def _find_operation(self, call: ArmCall) -> Document | None:
        return next((entry for entry in self._operations(call) if entry["operationId"] == call.id.name), None)

    def _cancel(self, call: ArmCall) -> Response:
        self._entry(call.id.parent)
        record = self.history.running(call.id.parent)
        if record is None:
            raise ApiError(409, "DeploymentCannotBeCancelled", "Only a running deployment can be canceled.")
        record.run.stop("it was canceled")
        return Response(204)

    def _delete(self, call: ArmCall) -> Response:
        self.history.delete(call.id)
        return Response(204)
