"""Repository rules that no linter checks."""

from __future__ import annotations

import ast
import graphlib
import re
import subprocess
from pathlib import Path

import pytest

from hsm_pool import errors
from mhsm.error.v1 import reasons_pb2
from mhsm.etcd.v3 import rpc_pb2
from tests.support.running_pool import ROOT
from tests.support.source_imports import imported_names


def tracked_files() -> list[Path]:
    """Return the repository's tracked and unignored files; skip the test outside a git checkout."""
    try:
        listed = subprocess.run(
            ["git", "ls-files", "--cached", "--others", "--exclude-standard"],
            cwd=ROOT,
            capture_output=True,
            text=True,
            check=True,
        ).stdout.splitlines()
    except (OSError, subprocess.CalledProcessError):
        pytest.skip("not a git checkout")
    return [ROOT / name for name in listed if (ROOT / name).is_file()]


@pytest.mark.slow
def test_no_module_imports_from_a_test_module() -> None:
    """A test module can then be split, renamed or removed without affecting others."""
    found = [
        f"{path.relative_to(ROOT)}: {name}"
        for path in (ROOT / "tests").rglob("*.py")
        if "test_" in path.read_text().replace("def test_", "")
        for name in imported_names(path)
        if ".test_" in f".{name}"
    ]
    assert found == []


def test_core_modules_have_no_import_cycle() -> None:
    """The import contracts skip the core, because its topic packages depend on each other."""
    imports: dict[str, set[str]] = {}
    for path in (ROOT / "hsm_pool" / "partition" / "core").rglob("*.py"):
        names = imports[".".join(path.relative_to(ROOT).with_suffix("").parts)] = set()
        for node in ast.walk(ast.parse(path.read_text())):
            if isinstance(node, ast.ImportFrom):
                names |= {str(node.module), *(f"{node.module}.{alias.name}" for alias in node.names)}
            elif isinstance(node, ast.Import):
                names |= {alias.name for alias in node.names}
    assert imports
    graphlib.TopologicalSorter(imports).prepare()  # raises CycleError


@pytest.mark.slow  # needs Git, which a fresh Debian 12 lacks
def test_no_file_contains_a_private_key() -> None:
    """Test keys are generated at test time."""
    marker = "-----BEGIN " + "(RSA |EC |ENCRYPTED )?PRIVATE KEY"
    for path in tracked_files():
        assert not re.search(marker, path.read_text(errors="replace")), path


def test_the_etcd_stubs_have_no_leases_or_progress_notifications() -> None:
    """The guarantees must not depend on these features (docs/development/store.md)."""
    messages = rpc_pb2.DESCRIPTOR.message_types_by_name.values()
    fields = {field.name for message in messages for field in message.fields}
    assert "start_revision" in fields
    assert not fields & {"lease", "progress_notify", "progress_request"}
    assert "Lease" not in rpc_pb2.DESCRIPTOR.services_by_name


def test_errors_and_reasons_are_the_same_list() -> None:
    """Each error class has exactly one reason in the contract."""
    declared = {
        name.removeprefix("REASON_") for name, _ in reasons_pb2.Reason.items() if name != "REASON_UNSPECIFIED"
    }
    assert declared == set(errors.BY_REASON)


def test_every_error_names_a_grpc_code_and_whether_it_is_definite() -> None:
    import grpc

    for error in errors.BY_REASON.values():
        assert hasattr(grpc.StatusCode, error.code)
        assert isinstance(error.definite, bool)
    assert {e.reason for e in errors.BY_REASON.values() if not e.definite} == {"COMMIT_UNKNOWN", "INTERNAL"}
