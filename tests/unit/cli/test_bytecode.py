"""The pool's code is compiled once before a start, and again after it has changed."""

from __future__ import annotations

import py_compile

import pytest

from hsm_pool.cli.pool.up import bytecode
from hsm_pool.node.process_control import trial_import


@pytest.fixture
def module(tmp_path, monkeypatch):
    """A module that nothing imports, in a package that replaces the pool's code."""
    inner = tmp_path / "uncompiled/inner"
    inner.mkdir(parents=True)
    for name in ("__init__.py", "../__init__.py", "late.py"):
        (inner / name).touch()
    (inner / "extra.py").write_text("import an_optional_dependency")
    monkeypatch.syspath_prepend(tmp_path)
    monkeypatch.setenv("PYTHONPATH", str(tmp_path), prepend=":")
    monkeypatch.setenv("PYTHONDONTWRITEBYTECODE", "1")
    monkeypatch.setattr(trial_import, "PARTITION_CODE", ("uncompiled",))
    monkeypatch.setattr(trial_import, "OTHER_CODE", ())
    monkeypatch.setattr(bytecode, "_LIBRARIES", ())
    monkeypatch.setattr(bytecode, "_COMMAND_CODE", ())
    return inner / "late.py"


def compiles():
    progress = []
    bytecode.ensure_compiled(progress.append)
    return bool(progress)


@pytest.mark.slow
def test_missing_and_stale_bytecode_is_compiled_once(module):
    assert [compiles(), compiles()] == [True, False]
    assert list(module.parent.glob("__pycache__/late.*.pyc"))
    module.write_text("changed = True")
    assert [compiles(), compiles()] == [True, False]


@pytest.mark.slow
def test_hash_based_bytecode_is_accepted(module):
    compiles()
    py_compile.compile(str(module), invalidation_mode=py_compile.PycInvalidationMode.CHECKED_HASH)
    assert not compiles()


@pytest.mark.slow
def test_one_compilation_covers_all_of_the_real_code():
    compiles()
    assert not compiles()
