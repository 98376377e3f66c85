"""The entry point of pytest-mhsm. It loads the simulator's own plugin instead, if that is installed."""

from importlib.util import find_spec

import pytest

_FULL_PLUGIN = "managed-hsm"


def pytest_addoption(pluginmanager: pytest.PytestPluginManager) -> None:
    if find_spec("hsm_pool"):  # pytest loads entry points in no particular order
        pluginmanager.load_setuptools_entrypoints("pytest11", _FULL_PLUGIN)
    if not (pluginmanager.has_plugin(_FULL_PLUGIN) or pluginmanager.has_plugin("hsm_pool.testing")):
        pluginmanager.import_plugin(f"{__package__}.hooks")
