"""Serves BatchWrite, whose writes run concurrently so that they share transactions.

A batch counts as one request against the partition's concurrency limit. Each of its writes goes through the
request pipeline as if its unary method had been called.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from hsm_pool import limits
from hsm_pool.common import call_ids
from hsm_pool.common.process.threads import WorkerPool
from hsm_pool.errors import InvalidField, PayloadTooLarge
from hsm_pool.partition.api.grpc import denied_targets
from hsm_pool.partition.api.grpc.errors import error_status
from hsm_pool.partition.api.grpc.injected_faults import check_delivery, resource_of
from hsm_pool.partition.api.grpc.interceptor import GrpcCall
from hsm_pool.partition.api.grpc.key_service import KeyService
from hsm_pool.partition.api.grpc.secret_service import SecretService
from hsm_pool.partition.core.model import Fault
from hsm_pool.partition.deadline import Deadline
from hsm_pool.partition.observability.calls import CallObserver
from hsm_pool.partition.services.pipeline.call import Call
from hsm_pool.partition.services.pipeline.pipeline import IncomingRequest
from hsm_pool.partition.services.registry import Services
from mhsm.batch.v1 import batch_pb2


class BatchService:
    """One instance is shared by all of a partition's listeners for clients. Thread-safe."""

    def __init__(
        self, services: Services, keys: KeyService, secrets: SecretService, observer: CallObserver
    ) -> None:
        self._pipeline = services.internal_pipeline  # does not queue: the whole batch holds a slot
        self._faults = services.fault_injector
        self._observer = observer
        self._methods: dict[str, tuple[str, Callable[[Any, Call], Any]]] = {
            "set_secret": ("/mhsm.secrets.v1.SecretService/SetSecret", secrets.SetSecret),
            "create_key": ("/mhsm.keys.v1.KeyService/CreateKey", keys.CreateKey),
            "import_key": ("/mhsm.keys.v1.KeyService/ImportKey", keys.ImportKey),
        }
        self._writers = WorkerPool(limits.BATCH_WRITES_RUNNING_MAX, "batch-write")

    def close(self) -> None:
        self._writers.shutdown(wait=False, cancel_futures=True)

    def BatchWrite(
        self, request: batch_pb2.BatchWriteRequest, call: GrpcCall
    ) -> batch_pb2.BatchWriteResponse:
        writes = request.writes
        call.record.items = len(writes)
        if len(writes) > limits.BATCH_WRITES_MAX:
            message = f"a batch must have at most {limits.BATCH_WRITES_MAX} writes, got {len(writes)}"
            raise PayloadTooLarge(message, field="writes")
        if not all(write.HasField("request") for write in writes):
            raise InvalidField(f"each write must set one of {', '.join(self._methods)}", field="writes")
        call_id = call_ids.find(call.context.invocation_metadata()) if self._faults else ""
        write_ids = [call_id and f"{call_id}/{position}" for position in range(len(writes))]
        results = self._writers.map(partial(self._run, call), writes, write_ids)
        return batch_pb2.BatchWriteResponse(results=list(results))

    def _run(self, batch: Call, write: batch_pb2.Write, call_id: str) -> batch_pb2.WriteResult:
        field = str(write.WhichOneof("request"))
        (method, handle), request = self._methods[field], getattr(write, field)

        def handler(call: Call) -> tuple[Any, Fault | None]:
            call.deadline.require_caller()
            if self._faults:
                self._faults.inject(call, partial(resource_of, request), call_id=call_id)
            return handle(request, call), call.record.fault

        deadline = Deadline(batch.deadline.at, is_caller_waiting=batch.deadline.is_caller_waiting)
        incoming = IncomingRequest(batch.identity, method, batch.record.address, deadline)
        incoming.record_target = partial(denied_targets.record_target, method, lambda: request)
        observed = self._observer.begin(method, tuple)
        try:
            response, fault = self._pipeline.execute(incoming, handler)
            if fault:
                check_delivery(fault)
            return batch_pb2.WriteResult(**{field: response})
        except Exception as error:  # noqa: BLE001 - returned as this write's error
            failure = self._pipeline.to_failure(error, method).error
            observed.code = failure.code
            return batch_pb2.WriteResult(error=error_status(failure))
        finally:
            self._observer.end(observed)
