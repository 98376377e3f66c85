"""A pool's processes do not import libraries that they do not need, which would slow down every start."""

from __future__ import annotations

import subprocess
import sys

import pytest

_NO_SERVER_NEEDS = {"azure", "fsspec", "jinja2", "opentelemetry", "tuf", "yaml"}
_UNWANTED = {
    "hsm_pool.partition.__main__": {
        "click",
        "hsm_pool.partition.api.payment.server",
        "hsm_pool.partition.self_test",
    },
    "hsm_pool.partition.ceremony.child": {"asyncio", "grpc", "rich", "ssl", "structlog"},
    "fabric_controller.controller": {"cryptography", "rich", "structlog"},
    "hsm_pool.node.__main__": {"cryptography", "structlog"},
    "hsm_pool.node.supervisor.__main__": {"grpc", "structlog"},
    "hsm_pool.cloud.process.server": {"google.protobuf", "grpc", "importlib.abc"},
    "hsm_pool.cloud.gateway": {"cryptography", "google.protobuf", "grpc", "importlib.abc", "structlog"},
}


@pytest.mark.exhaustive
@pytest.mark.parametrize("module", _UNWANTED)
def test_a_process_does_not_import_what_it_does_not_need(module: str) -> None:
    program = f"import sys, {module}; print(*sys.modules)"
    output = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)
    assert not set(output.stdout.split()) & (_NO_SERVER_NEEDS | _UNWANTED[module])


@pytest.mark.slow
def test_the_commands_that_operate_a_pool_load_without_the_simulated_cloud() -> None:
    """They import it inside functions, which an import contract cannot distinguish."""
    commands = (
        "pool.up.up_command",
        "pool.pool_commands",
        "pool.status_command",
        "audit.audit_commands",
        "tools.chaos_command",
    )
    modules = ", ".join(f"hsm_pool.cli.{name}" for name in commands)
    program = f"import sys, {modules}; print(*sys.modules)"
    output = subprocess.run([sys.executable, "-c", program], capture_output=True, text=True, check=True)
    assert "hsm_pool.cloud" not in output.stdout.split()
