"""Call metrics use the names of OpenTelemetry's semantic conventions, which dashboards rely on."""

from __future__ import annotations

from prometheus_client import CollectorRegistry

from hsm_pool.partition.observability.metrics import CallMetrics


def test_a_call_has_the_labels_of_the_conventions() -> None:
    registry = CollectorRegistry()
    CallMetrics(registry).observe("/mhsm.crypto.v1.CryptoService/Sign", "OK", 0.001)
    labels = {
        "rpc_method": "mhsm.crypto.v1.CryptoService/Sign",
        "rpc_response_status_code": "OK",
        "rpc_system_name": "grpc",
    }
    assert registry.get_sample_value("rpc_server_call_duration_seconds_count", labels) == 1
