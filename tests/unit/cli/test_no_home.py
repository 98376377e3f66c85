"""Commands of a user whose home directory is unknown or unusable."""

from __future__ import annotations

import pwd

import pytest
from click.testing import CliRunner

from fabric_controller import console
from hsm_pool.cli.common.failures import failure_of
from hsm_pool.cli.main import mhsm
from hsm_pool.cloud.blobs import azurite
from hsm_pool.node.etcd import etcd_binary, etcd_package


@pytest.fixture(autouse=True)
def no_home(monkeypatch):
    for name in ("HOME", "XDG_STATE_HOME", "XDG_DATA_HOME", "MHSM_DATA_DIR"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setattr(pwd, "getpwuid", {}.__getitem__)


@pytest.mark.parametrize("command", ["setup", "ceremony run recovery --dry-run"])
def test_a_command_that_stores_nothing_there_works(command):
    result = CliRunner().invoke(mhsm, command.split())
    assert result.exit_code == 0, result.exception


def test_a_pool_needs_another_directory():
    result = CliRunner().invoke(mhsm, ["up"])
    assert result.exit_code == 1
    assert "--data-dir" in result.stderr
    with pytest.raises(SystemExit):
        console._default_data_directory()


@pytest.mark.parametrize("target", [etcd_binary.user_binary, azurite.user_directory])
def test_an_installation_needs_another_directory(target):
    with pytest.raises(NotADirectoryError) as raised:
        target().parent.mkdir(parents=True)
    assert "XDG_DATA_HOME" in failure_of(raised.value).next_steps


def test_etcd_is_not_built_in_vain(monkeypatch):
    monkeypatch.delattr(etcd_package, "fetch")
    assert "XDG_DATA_HOME" in CliRunner().invoke(mhsm, ["setup", "--build"]).stderr
