"""docs/reference/python-methods.md and the generated clients match the declarations of the methods."""

from __future__ import annotations

import ast
import inspect
import re
import runpy

import pytest

from hsm_pool.client.aio import AsyncPool
from hsm_pool.client.builders.testing_calls import FaultFields
from hsm_pool.client.fields import PoolOptions
from hsm_pool.client.pool import Pool
from tests.support.running_pool import ROOT

GENERATOR = str(ROOT / "scripts/generators/generate-client")


@pytest.mark.needs("test")
def test_the_generated_files_are_up_to_date() -> None:
    files = runpy.run_path(GENERATOR)["generate"]()
    outdated = [path.name for path, content in files.items() if path.read_text() != content]
    assert not outdated, "run scripts/generate client"


@pytest.mark.parametrize("client", [Pool, AsyncPool])
def test_the_page_describes_every_public_method_and_argument(client: type) -> None:
    """This inspects the classes, so it also finds a method that the generator does not read."""
    page = (ROOT / "docs/reference/python-methods.md").read_text()
    entries = dict(re.findall(r"^### `(\w+)`\n(.*?)(?=^#|\Z)", page, re.MULTILINE | re.DOTALL))
    shared = re.findall(r"^- `(\w+)`: \S", page.partition("\n## ")[0], re.MULTILINE)
    methods = {name: method for name, method in inspect.getmembers(client, callable) if name[0] != "_"}
    for name, method in {"Pool": client, **methods}.items():
        assert name in entries
        parameters = [item for item in inspect.signature(method).parameters.values() if item.name != "self"]
        described = re.findall(r"^- `(\w+)`: \S", entries[name], re.MULTILINE)
        assert described == [item.name for item in parameters if item.name not in shared], name
        assert name == "connect" or all(item.kind is not item.VAR_KEYWORD for item in parameters), name


def test_the_types_of_forwarded_keywords_are_complete() -> None:
    for fields, function in ((FaultFields, Pool.add_fault), (PoolOptions, Pool.__init__)):
        parameters = inspect.signature(function).parameters.values()
        assert set(fields.__annotations__) == {
            item.name for item in parameters if item.kind is item.KEYWORD_ONLY
        }


@pytest.mark.parametrize(
    ("source", "error"),
    [
        ("def f() -> None: ...", "must have a docstring"),
        ("def f(colour: str) -> None: 'Paint.'", "must describe colour"),
        (r"def f() -> None: 'Paint.\n\nArgs:\n    colour: Red.'", "has no argument colour"),
    ],
)
def test_the_generator_rejects_incomplete_documentation(source: str, error: str) -> None:
    with pytest.raises(SystemExit, match=error):
        runpy.run_path(GENERATOR)["describe"]("calls", ast.parse(source).body[0])
