"""--help and mhsm help list everything, grouped by task, and fit a terminal of 80 columns."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import click
import pytest
import yaml
from click.testing import CliRunner

from hsm_pool.cli.common.lazy import LazyGroup
from hsm_pool.cli.main import mhsm
from tests.support.running_pool import ROOT

WIDTH = 78  # what click uses in a terminal of 80 columns


def walk(group: click.Group, path: str = "") -> Iterator[tuple[str, click.Group]]:
    yield path, group
    context = click.Context(group)
    for name in group.list_commands(context):
        command = group.get_command(context, name)
        if isinstance(command, click.Group):
            yield from walk(command, f"{path} {name}")


GROUPS = dict(walk(mhsm))


def listing(command: str) -> dict[str, dict[str, str]]:
    """Return the first word and the rest of each line that a command prints, by heading."""
    result = CliRunner().invoke(mhsm, command, terminal_width=WIDTH)
    assert result.exit_code == 0, result.output
    sections = {}
    for block in result.output.split("\n\n"):
        heading, *lines = block.splitlines()
        if heading.endswith(":") and not heading.startswith((" ", "Options")):
            assert max(map(len, lines)) <= 80
            rows = (line.strip().partition(" ") for line in lines)
            sections[heading.removesuffix(":")] = {name: text.strip() for name, _, text in rows}
    return sections


@pytest.mark.parametrize("path", GROUPS, ids=lambda path: f"mhsm{path}")
def test_each_command_has_a_section_and_a_whole_summary_on_one_line(path: str) -> None:
    group = GROUPS[path]
    assert isinstance(group, LazyGroup), "click.Group sorts its commands and cuts their summaries"
    context = click.Context(group)
    names = group.list_commands(context)
    if group.headings:
        assert list(group.headings) == names, "add the command to one of the group's sections"
    rows = [row for section in listing(f"{path} --help").values() for row in section.items()]
    visible = [name for name in names if not group.get_command(context, name).hidden]
    assert [name for name, _ in rows] == visible, "a summary needs a second line: set short_help"
    for name, summary in rows:
        assert group.get_command(context, name).name == name
        assert summary.endswith(".")
        assert not summary.endswith(("...", "e.g."))


def test_help_starts_with_examples_and_the_first_command_to_run() -> None:
    introduction, _, commands = CliRunner().invoke(mhsm, "--help").output.partition("Get started:")
    assert "\n    mhsm run --temporary -- python app.py\n" in introduction
    assert commands.split()[0] == "setup"


def test_clients_ceremonies_and_chaos_tests_come_first() -> None:
    assert list(listing("--help"))[1:4] == ["Keys and gRPC clients", "Ceremonies and recovery", "Chaos tests"]


def test_an_internal_command_is_available_but_not_listed() -> None:
    assert "pytest-server" not in CliRunner().invoke(mhsm, "--help").output
    assert CliRunner().invoke(mhsm, "pytest-server --help").exit_code == 0


def sections_of(navigation: list[dict[str, Any]]) -> Iterator[tuple[str, set[str]]]:
    for entry in navigation:
        ((heading, pages),) = entry.items()
        if isinstance(pages, str):
            yield heading, {Path(pages).stem}
        elif isinstance(pages[0], dict):
            yield from sections_of(pages)
        else:
            yield heading, {Path(page).stem for page in pages}


def test_topics_are_grouped_as_in_the_navigation_of_the_manual() -> None:
    navigation = yaml.safe_load((ROOT / "mkdocs.yml").read_text().partition("\nnav:")[2])
    topics = listing("help")
    assert [(heading, set(rows)) for heading, rows in topics.items()] == list(sections_of(navigation))
    assert "Security domain" in topics["Azure programs"]["azure"]


@pytest.mark.parametrize("link", ["recovery.md", "../guides/operating/recovery.md#upload"])
def test_the_target_of_a_link_is_accepted_as_a_topic(link) -> None:
    result = CliRunner().invoke(mhsm, ["help", link])
    assert result.output.strip() == (ROOT / "docs/guides/operating/recovery.md").read_text().strip()
