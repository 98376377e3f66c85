"""A real request pipeline without a partition."""

from __future__ import annotations

from hsm_pool.partition.audit.log import AuditLog
from hsm_pool.partition.services.pipeline.error_translation import to_typed_error
from hsm_pool.partition.services.pipeline.load_shedding import CallQueues
from hsm_pool.partition.services.pipeline.pipeline import RequestPipeline


def pipeline_without_roles(log: AuditLog, queues: CallQueues | None = None) -> RequestPipeline:
    """Return a pipeline whose role check passes every caller."""
    return RequestPipeline(0, log, lambda _: None, to_typed_error, queues, lambda _: None)
