"""Released programs, and pools that they created."""

from __future__ import annotations

import contextlib
import functools
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.selection import is_full
from tests.upgrade.pool_cache import cache_key, cached_pool
from tests.upgrade.released import RELEASES, NoHistory, Program, Release, unpack
from tests.upgrade.stored_pool import PoolKind, StoredPool

_STORED_POOLS = Path(__file__).with_name("test_stored_pools.py")


@pytest.fixture(scope="session")
def program_of(tmp_path_factory: pytest.TempPathFactory) -> Callable[..., Program]:
    """Unpack each release once; without the history of the repository the test is skipped."""
    directory = tmp_path_factory.mktemp("released")

    @functools.cache
    def program(release: Release, *, compiled: bool = True) -> Program:
        try:
            return unpack(
                release,
                directory / release.commit / ("compiled" if compiled else "source"),
                compiled=compiled,
            )
        except NoHistory as missing:
            pytest.skip(f"no released program to compare with: {missing}")

    return program


@pytest.fixture(params=RELEASES, ids=lambda release: release.commit)
def release(request: pytest.FixtureRequest) -> Release:
    found: Release = request.param
    return found


@pytest.fixture
def released(release: Release, program_of: Callable[[Release], Program]) -> Program:
    """The program of that release."""
    return program_of(release)


@pytest.fixture(scope="module")
def created(
    request: pytest.FixtureRequest,
    program_of: Callable[[Release], Program],
    tmp_path_factory: pytest.TempPathFactory,
) -> Iterator[StoredPool]:
    """A pool that a release created, filled and stopped; the parameter is a PoolKind."""
    kind: PoolKind = request.param
    directory = tmp_path_factory.mktemp("stored") / kind.seal
    script = str(Path(__file__).with_name("make_content.py"))
    features = [name for name in ("vaults", "cloud", "documents") if getattr(kind.release, f"has_{name}")]
    tests = [item for item in request.session.items if item.path == _STORED_POOLS]
    if is_full(request.config) or any(item.get_closest_marker("full") for item in tests):
        features.append("full")

    def create(path: Path) -> None:
        program = program_of(kind.release)
        # In this checkout's directory, a fork server would import today's code instead of the release's.
        program.python(script, str(path), kind.seal, *features, directory=program.tree)

    with contextlib.ExitStack() as stack:
        if cache := getattr(request.config, "cache", None):
            archive = cache.mkdir("released-pools") / f"{cache_key([str(kind), *features])}.tgz"
            directory = stack.enter_context(cached_pool(archive, directory, create))
        else:
            create(directory)
        pool = StoredPool(directory)
        store = pool.data / "nodes/1/store"
        subprocess.run(["cp", "-aT", "--sparse=always", store, pool.released_disk], check=True)
        pool.hold_ports()
        yield pool
        pool.end()
