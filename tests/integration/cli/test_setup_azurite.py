"""``mhsm setup --azurite``, with a script in place of npm."""

from __future__ import annotations

import json
import os

import pytest
from click.testing import CliRunner

from hsm_pool.cli.pool.setup_command import setup
from hsm_pool.cloud.blobs import azurite

NPM = """#!/bin/sh
for argument; do case "$argument" in --prefix=*) cd "${argument#--prefix=}" ;; esac; done
mkdir -p node_modules/azurite/dist/src/blob
echo "$argument" >node_modules/azurite/dist/src/blob/main.js
exit "$NPM_EXIT_CODE"
"""


@pytest.fixture
def run_setup(tmp_path, monkeypatch):
    for name in ("npm", "node"):
        (tmp_path / name).write_text(NPM)
        (tmp_path / name).chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=os.pathsep)
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path))
    monkeypatch.setattr(azurite, "_CHECKOUT", tmp_path / "missing")
    return lambda code: CliRunner().invoke(setup, ["--azurite", "--json"], env={"NPM_EXIT_CODE": code})


def test_the_pinned_version_is_installed_once(run_setup):
    assert [json.loads(run_setup(code).stdout)["fetched"] for code in ("0", "1")] == [True, False]
    assert azurite.find().read_text() == f"azurite@{azurite.VERSION}\n"


def test_a_failed_installation_leaves_nothing_behind(run_setup, tmp_path):
    assert run_setup("1").exit_code != 0
    assert not list((tmp_path / "mhsm").iterdir())
