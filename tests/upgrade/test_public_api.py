"""The page "Public API" lists everything that the manual and the examples use, and all of it exists."""

from __future__ import annotations

import pkgutil
import re
import types
from collections import defaultdict
from importlib.util import find_spec
from unittest import mock

import pytest

from hsm_pool import testing
from tests.upgrade import surface
from tests.upgrade.released import ROOT

PAGE = next(ROOT.glob("docs/**/public-api.md")).read_text()
MANUAL = ("README.md", "docs/**/*.md", "deploy/*", "examples/*/*.md", "hsm_pool/**/FORMAT.md")
_RUN_MODULE = re.compile(r'-m(?: |", ")((?:hsm_pool|fabric_controller)[\w.]*\w|fabric_controller)')


def read(*patterns: str) -> list[str]:
    """The upgrade notes are left out, because they name what was removed."""
    files = (file for pattern in patterns for file in ROOT.glob(pattern) if file.name != "upgrade-notes.md")
    return [file.read_text() for file in files if file.is_file()]


@pytest.mark.needs("test")
def test_every_listed_name_exists() -> None:
    names = surface.listed(PAGE)
    assert {"hsm_pool.client.pool.Pool", "security_domain.azure.document"} <= names
    for name in names:
        pkgutil.resolve_name(name)


@pytest.mark.needs("test")
def test_each_public_module_exports_exactly_the_listed_names() -> None:
    listed = defaultdict(list)
    for name in sorted(surface.listed(PAGE)):
        module, _, attribute = name.rpartition(".")
        if not isinstance(pkgutil.resolve_name(f"{module}:{attribute}"), types.ModuleType):
            listed[module].append(attribute)
    exported = {}
    for package in ("hsm_pool", "security_domain", "fabric_controller"):
        for file in (ROOT / package).rglob("*.py"):
            if re.search(r"^__all__\b", file.read_text(), re.MULTILINE):
                module = ".".join(file.relative_to(ROOT).with_suffix("").parts).removesuffix(".__init__")
                exported[module] = sorted(pkgutil.resolve_name(f"{module}:__all__"))
    assert exported == listed


@pytest.mark.needs("test")
def test_the_names_in_the_manual_and_the_examples_are_listed() -> None:
    examples = [f"```python\n{code}```" for code in read("examples/*/*.py", "examples/*/tests/*.py")]
    (client_page,) = read("docs/**/python.md")
    pages = "\n".join([*read(*MANUAL), *examples])
    qualified = re.findall(r"`((?:hsm_pool|security_domain)(?:\.\w+)+)[`(]", pages)
    assert surface.unlisted({*surface.documented(client_page, pages), *qualified}, PAGE) == set()


def test_the_modules_that_the_manual_and_the_examples_run_are_listed() -> None:
    used = set(_RUN_MODULE.findall("\n".join(read(*MANUAL, "examples/*/*.py"))))
    assert "hsm_pool.node.supervisor" in used
    assert used <= set(_RUN_MODULE.findall(PAGE))


@pytest.mark.parametrize("name", _RUN_MODULE.findall(PAGE))
def test_every_listed_module_can_be_run(name: str) -> None:
    spec = find_spec(name)
    assert spec is not None
    if spec.submodule_search_locations is None:
        assert "__main__" in spec.loader.get_code(name).co_consts
    else:
        assert find_spec(f"{name}.__main__") is not None


def test_the_listed_fixtures_and_options_are_those_of_the_plugin() -> None:
    parser = mock.Mock()
    testing.pytest_addoption(parser)
    calls = [*parser.addini.call_args_list, *parser.getgroup().addoption.call_args_list]
    fixture_type = type(testing.key_vault)
    fixtures = [value.name for value in vars(testing).values() if isinstance(value, fixture_type)]
    names = {call.args[0] for call in calls} | {name for name in fixtures if not name.startswith("_")}
    assert set(re.findall("`(.+?)`", surface.section(PAGE, "pytest"))) == names
