"""A Python that runs ``mhsm --version`` runs a pool, or the error names the measure that prevents it."""

from __future__ import annotations

import json
import os

import pytest

from tests.support.kernel import needs_landlock, needs_seccomp
from tests.support.layouts import LAYOUTS, Layout, refusing
from tests.support.running_pool import ROOT, until
from tests.support.unprivileged_machine import unprivileged_machine

pytestmark = [
    pytest.mark.pool,
    pytest.mark.slow,
    pytest.mark.full,
    pytest.mark.needs("test"),
    pytest.mark.timeout(400),
    needs_landlock,
    needs_seccomp,
]


@pytest.fixture
def layout(tmp_path):
    layout = Layout(tmp_path)
    layout.variables["MHSM_DATA_DIR"] = str(tmp_path / "pool")
    yield layout
    if (tmp_path / "pool").exists():
        mhsm(layout, "down")


def mhsm(layout, command, **options):
    layout.variables["MHSM_ETCD"] = str(layout.etcd)
    return layout.run("-m", "hsm_pool.cli", *command.split(), **options)


def sign_and_survive_a_kill(layout):
    """Return the status after the killed node has recovered."""
    sign = "crypto sign key --algorithm ES256 --file venv/pyvenv.cfg --output"
    mhsm(layout, "key create key --type EC")
    mhsm(layout, f"{sign} before")
    connection = layout.directory / "pool/connection.json"

    def process_ids():
        ids = json.loads(connection.read_text())["partitions"][0]["process_ids"]
        return {ids["partition"], ids["store_member"]}

    killed = process_ids()
    mhsm(layout, "kill 0 --what node", prefix=refusing("ENOSYS", "pidfd_open"))
    until(lambda: process_ids().isdisjoint({None, *killed}), 60, "new processes")
    mhsm(layout, "up")  # waits for the partition
    mhsm(layout, f"{sign} after")
    status = json.loads(mhsm(layout, "status --json").stdout)
    assert [row["state"] for row in status["partitions"]] == ["SERVING"] * 3
    return status


def check_hardened_pool(layout):
    mhsm(layout, "up --activate")
    status = sign_and_survive_a_kill(layout)
    for row in status["partitions"]:
        assert {"landlock", "system_call_filter"} <= {*row["hardening"]} & {*row["node_agent_hardening"]}
    assert "landlock" in status["fabric_controller"]["hardening"]
    assert status["users"]["separated"] == (os.geteuid() == 0 and not layout.enter), status["users"]
    assert "disabled_hardening" not in status


@pytest.mark.sampled(count=2)
@pytest.mark.parametrize("name", LAYOUTS)
def test_an_imitated_layout_runs_a_hardened_pool(layout, name):
    getattr(layout, name)()
    check_hardened_pool(layout)


def test_all_layouts_together_run_a_hardened_pool_without_root(layout):
    for name in LAYOUTS:
        getattr(layout, name)()
    layout.variables["LD_LIBRARY_PATH"] = layout.prefix.name  # a relative path
    with unprivileged_machine() as enter:
        layout.enter = [*enter, f"--wd={layout.directory}"]
        try:
            check_hardened_pool(layout)
        finally:
            layout.enter = []


@pytest.mark.needs("newest-python")
def test_the_newest_python_of_conda_forge_runs_a_hardened_pool(layout):
    layout.python = ROOT / ".programs/newest-python/bin/python"
    layout.variables["PYTHONPATH"] = f"{ROOT}:{ROOT}/proto/gen"
    check_hardened_pool(layout)


def test_measures_that_cannot_work_are_named_and_can_be_disabled(layout):
    # Python reads a file at its start, which no rule can foresee.
    (layout.prefix / "license").touch()
    check = f"import os; os.system('exec <{layout.prefix}/license') and os._exit(1)"
    (layout.site / "license.pth").write_text(check)
    layout.variables["MHSM_DISABLE_HARDENING"] = "separate-users"
    no_memory = ["prlimit", "--memlock=0"]
    if os.geteuid() == 0:
        no_memory += ["setpriv", "--bounding-set=-ipc_lock"]
    assert "--disable-hardening secret-memory" in mhsm(layout, "up", prefix=no_memory, code=5).stderr
    assert "--disable-hardening separate-users,landlock" in mhsm(layout, "up", code=5).stderr

    del layout.variables["MHSM_DISABLE_HARDENING"]
    mhsm(layout, "up --activate --disable-hardening separate-users,landlock,secret-memory", prefix=no_memory)
    status = sign_and_survive_a_kill(layout)
    assert status["disabled_hardening"] == ["landlock", "secret-memory", "separate-users"]
    assert not status["users"]["separated"]
    for row in status["partitions"]:
        assert row["secret_memory"] == "unlocked"
        assert "landlock" not in row["hardening"]
        assert "system_call_filter" in row["hardening"]
    assert "disabled hardening: landlock, secret-memory, separate-users" in mhsm(layout, "status").stdout
    assert "stop it to change" in mhsm(layout, "up --disable-hardening landlock", code=1).stderr
