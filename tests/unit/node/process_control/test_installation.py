"""G3: the sandbox allows what Python and etcd load, and no officer's key or other node's file near that."""

from __future__ import annotations

import json
import re
import shutil
import sys

import pytest

from hsm_pool.common.process.process_environment import ETCD_COMMAND
from hsm_pool.node.etcd import etcd_wrapper
from hsm_pool.node.process_control import trial_import
from tests.support.kernel import needs_bubblewrap, needs_landlock, needs_mounts
from tests.support.layouts import LAYOUTS, Layout
from tests.support.running_pool import ROOT

pytestmark = [pytest.mark.needs("test"), pytest.mark.slow, needs_landlock]

_CONFINED = """
import json, os, shutil, subprocess, sys
from pathlib import Path
from hsm_pool.node.etcd import etcd_binary
from hsm_pool.node.process_control import installation, processes, sandbox
from hsm_pool.partition.sandbox import confinement

etcd, node, *files = sys.argv[1:]
installation.export_paths(etcd)
sandbox.wrap_in_sandbox(["true"], Path(node), None)  # raises if Python does not run there
programs = [Path(shutil.which(name)) for name in (*confinement.HELPER_PROGRAMS, etcd)]
assert confinement._confine(
    own_directory=Path(node), readable=[], executable=programs, writable=[Path(node)],
    connect_ports=[], bind_ports=[],
)
child = [sys.executable, "-c", "import _decimal, hsm_pool.partition.server"]
subprocess.run(processes.bound_to_parent(child), env=processes.minimal_environment(), cwd="/", check=True)
etcd_binary.usable_version(etcd)
for file in files:
    try:
        open(file).close()
        print(file)
    except PermissionError:
        pass
"""


def readable_keys(layout, directory):
    """Put a pool and an officer's key into ``directory``, and return the keys that node 0 can read."""
    names = ("pool/nodes/0/key", "pool/nodes/1/key", "pool/officers/1.key", "pool/pool.json", "officer.key")
    files = [directory / name for name in names]
    for file in files:
        file.parent.mkdir(parents=True, exist_ok=True)
        file.touch()
    (directory / "shortcut").symlink_to("pool/nodes")
    (directory / "loop").symlink_to(".")
    output = layout.run("-c", _CONFINED, layout.etcd, directory / "pool/nodes/0", *files).stdout
    return output.replace(f"{directory}/", "").split()


@needs_bubblewrap
def test_unusual_layouts_run_in_the_sandbox_without_exposing_keys_beside_their_files(tmp_path):
    layout = Layout(tmp_path)
    for name in LAYOUTS:
        getattr(layout, name)()
    assert readable_keys(layout, layout.prefix) == ["pool/nodes/0/key"]


@needs_bubblewrap
def test_a_pool_is_excluded_from_the_import_path_and_from_the_directory_of_etcd(tmp_path):
    layout = Layout(tmp_path)
    project = tmp_path / "bin"
    project.mkdir()
    layout.etcd = shutil.copy(layout.etcd, project)
    layout.variables["PYTHONPATH"] = f"{project}:{project}/pool/nodes"
    (project / "own_module.py").touch()
    (layout.site / "own.pth").write_text(
        "import os, importlib.util; importlib.util.find_spec('own_module') or os._exit(1)"
    )
    assert readable_keys(layout, project) == ["pool/nodes/0/key"]


def test_the_trial_loads_the_libraries_that_a_partition_imports_inside_functions():
    loaded = trial_import.run(trial_import.PARTITION_CODE)
    names = {
        name
        for package in trial_import.PARTITION_CODE
        for file in (ROOT / package.replace(".", "/")).rglob("*.py")
        for name in re.findall(
            r"(?m)^ +(?:import (?=[\w.]+(?:$|  #))|from (?=\S+ import ))(\w+)", file.read_text()
        )
    }
    assert "pyseccomp" in names
    assert names - sys.stdlib_module_names <= {part for path in loaded for part in path.with_suffix("").parts}


def test_an_ordinary_installation_needs_no_trial_and_no_further_rule(tmp_path):
    layout = Layout(tmp_path)
    layout.variables["LD_LIBRARY_PATH"] = str(tmp_path)
    program = """
from hsm_pool.node.process_control import installation
installation.trial_import.run = None
installation.export_paths("")
print(installation.landlock.installation_paths())
"""
    assert layout.run("-c", program).stdout == "[]\n"


def test_the_inodes_of_rules_stay_open_for_9p(tmp_path):
    program = """
import glob, json, os, pathlib
from hsm_pool.partition.sandbox import landlock
landlock.restrict(readable=[pathlib.Path("/proc"), pathlib.Path.cwd()])
print(json.dumps([os.path.realpath(name) for name in glob.glob("/proc/self/fd/*")]))
"""
    assert str(tmp_path) in json.loads(Layout(tmp_path).run("-c", program).stdout)


@needs_mounts
def test_other_users_reach_a_library_by_its_link_in_a_private_directory(tmp_path):
    layout = Layout(tmp_path)
    layout.library_variable()
    program = """
import os, pathlib, sys
from hsm_pool.node.process_control.bind_mounts import expose_paths
expose_paths([pathlib.Path(sys.argv[1])])
os.setuid(20001)
print(open(sys.argv[1], "rb").read(4)[1:])
"""
    assert layout.run("-c", program, layout.prefix / "libvariable.so.1").stdout == "b'ELF'\n"


@pytest.mark.parametrize(
    ("script", "expected"),
    [
        ('ETCD_NAME=a TOKEN=secret exec {etcd} --logger=zap "$@"', "env ETCD_NAME=a {etcd} --logger=zap"),
        ('{etcd} "$@"; exit $?', "{etcd}"),
        ("echo etcd Version: 3.5.16", "{wrapper}"),
        ("exit 1", "{wrapper}"),
    ],
)
def test_a_wrapper_is_replaced_by_the_command_that_it_runs(tmp_path, monkeypatch, script, expected):
    monkeypatch.setenv(ETCD_COMMAND, "{}")
    etcd = shutil.copy(shutil.which("etcd"), tmp_path)
    wrapper = tmp_path / "wrapper"
    wrapper.write_text(f"#!/bin/sh\n{script.format(etcd=etcd)}\n")
    wrapper.chmod(0o755)
    etcd_wrapper.resolve(str(wrapper))
    assert etcd_wrapper.command(str(wrapper)) == expected.format(etcd=etcd, wrapper=wrapper).split()
