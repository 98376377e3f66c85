"""Views of the operations table for tests."""

from __future__ import annotations

from hsm_pool.partition.services.pipeline.operations import OPERATIONS, Kind

_OVER_REST_ONLY = (
    "/mhsm.settings.v1.",
    "/mhsm.backup.v1.BackupJobs/",
    "/mhsm.external_keys.v1.",
    "/mhsm.resources.v1.",
    "/mhsm.events.v1.",
)
_OPTIONAL = "/mhsm.payment.v1."
"""Served only with --payment; tests/integration/payment checks who may call them."""
_OVER_GRPC = {m: rule for m, rule in OPERATIONS.items() if not m.startswith((*_OVER_REST_ONLY, _OPTIONAL))}
"""The operations that every pool serves over gRPC."""
PERMISSIONS = {method: rule.callers for method, rule in _OVER_GRPC.items()}
DATA_ACTIONS = {method: rule for method, rule in _OVER_GRPC.items() if rule.actions}
NO_ROLE_REQUIRED = {m for m, rule in _OVER_GRPC.items() if Kind.CLIENT in rule.callers and not rule.actions}
"""The methods that every client of the pool may call without a role."""
REFLECTION = {f"/grpc.reflection.{v}.ServerReflection/ServerReflectionInfo" for v in ("v1", "v1alpha")}
