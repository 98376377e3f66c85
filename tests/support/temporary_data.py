"""Pytest plugin that deletes the temporary directories of passing tests while the run continues.

A test's ``tmp_path`` is deleted after the test. Directories that a session fixture created during its setup
are deleted after the run, and all others after the module or its ``shared_pool`` group. A failure keeps
every directory that the test could have used. Pytest's own retention policy covers only ``tmp_path``, and a
pool takes about 250 MB.
"""

from __future__ import annotations

import contextlib
import shutil
from collections.abc import Generator, Iterable
from pathlib import Path
from typing import Any

import pytest

from tests.selection import is_last_of_group


def pytest_addoption(parser: pytest.Parser) -> None:
    parser.getgroup("mhsm").addoption(
        "--keep-data", action="store_true", help="keep the temporary directories of passing tests"
    )


def pytest_configure(config: pytest.Config) -> None:
    config.pluginmanager.register(TemporaryData(keep=config.getoption("--keep-data")), "temporary-data")


@pytest.fixture(scope="session")
def temporary_data(pytestconfig: pytest.Config) -> TemporaryData:
    return pytestconfig.pluginmanager.get_plugin("temporary-data")


class TemporaryData:
    """Tracks the owner of each directory in pytest's base directory."""

    def __init__(self, *, keep: bool) -> None:
        self.test: pytest.Item | None = None
        """The running test; None during the setup of a fixture that outlives it."""
        self._keep = keep
        self._base: Path | None = None
        self._of_test: set[str] = set()
        self._of_session: set[str] = set()
        self._released: set[str] = set()
        self._kept: set[str] = set()

    def delete_after_test(self, directory: Path) -> None:
        """Treat a directory from ``mktemp`` like the running test's ``tmp_path``."""
        self._of_test.add(directory.name)

    @pytest.hookimpl(wrapper=True)
    def pytest_fixture_setup(self, request: pytest.FixtureRequest) -> Generator[None, Any, Any]:
        test, before = self.test, self._in_use() if request.scope == "session" else None
        if request.scope != "function":
            self.test = None
        try:
            value = yield
        finally:
            self.test = test
        if request.fixturename == "tmp_path_factory":
            self._base = None if self._keep else value.getbasetemp()
        elif request.fixturename == "tmp_path":
            self.delete_after_test(value)
        elif before is not None:
            self._of_session |= self._in_use() - before
        return value

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        if report.failed:
            self._kept |= self._in_use()

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_protocol(
        self, item: pytest.Item, nextitem: pytest.Item | None
    ) -> Generator[None, Any, Any]:
        self.test, self._of_test = item, set()
        result = yield
        self._release(
            self._in_use() - self._of_session if is_last_of_group(item, nextitem) else self._of_test
        )
        if nextitem is None and self._base:
            for name in (self._in_use() | self._released) - self._kept:
                _delete(self._base / name)
        return result

    def _in_use(self) -> set[str]:
        if self._base is None:
            return set()
        # Without pytest's lock file, a concurrent run would delete the base directory as an old one.
        return {path.name for path in self._base.iterdir()} - self._released - {".lock"}

    def _release(self, names: Iterable[str]) -> None:
        """Empty these directories. Removing them would let pytest reuse their paths, which are cache keys."""
        if self._base is None:
            return
        for name in set(names) - self._kept:
            if (path := self._base / name).is_symlink() or not path.is_dir():
                _delete(path)
                continue
            self._released.add(name)
            for child in path.glob("*"):
                _delete(child)


def _delete(path: Path) -> None:
    if path.is_symlink() or not path.is_dir():
        with contextlib.suppress(OSError):
            path.unlink()
        return
    shutil.rmtree(path, ignore_errors=True)
    if path.exists():  # it contains read-only directories
        with contextlib.suppress(OSError):
            path.chmod(0o700)
            for child in path.iterdir():
                _delete(child)
            path.rmdir()
