"""Every command on the console's pages and forms is valid, and selects the console's pool."""

from __future__ import annotations

import html
import re

import click
import pytest

from hsm_pool.client.command_lines import placeholders
from hsm_pool.console.app import SECTIONS
from hsm_pool.console.clients import Clients
from tests.integration.console import sample_data, served
from tests.integration.console.served import Visitor, commands_in, parsed

pytestmark = pytest.mark.slow

_NUMBERS = re.compile(r"[0-9a-f-]{32,}|\d+")
_WITHOUT_LINK = ("restart", "patch", "fail-over", "continue-work", "abandon-work", "fault/remove?id=1")
_CEREMONIES = ("ceremony/activate", "ceremony/unlock")


def shown_commands(console: Visitor) -> set[str]:
    """Follow all links, and return the commands. Of pages that differ only in numbers, one is read."""
    waiting = [path for section in SECTIONS for path in section.PAGES if "{" not in path]
    waiting += [f"/actions/{name}" for name in (*_WITHOUT_LINK, *_CEREMONIES)]
    seen, commands = set(), set()
    while waiting:
        path = waiting.pop()
        if (shape := _NUMBERS.sub("", path)) not in seen and "/download" not in path:
            seen.add(shape)
            response = console.get(path)
            assert response.status_code != 500, path
            commands.update(each for line in commands_in(response) for each in line.split(" && "))
            waiting += map(html.unescape, re.findall(r'<a [^>]*href="(/[^"]*)"', response.text))
    return commands


@pytest.fixture(scope="module")
def directory(make_api_pool, officers, tmp_path_factory):
    pool = make_api_pool(testing=True)
    pool.activate(officers, 2)
    sample_data.fill(pool)
    link = tmp_path_factory.mktemp("console") / """it's a "pool" $(false)"""
    link.symlink_to(pool.directory)
    return link


@pytest.mark.parametrize("client", ["", pytest.param("administrator", marks=pytest.mark.full)])
def test_every_command_parses_and_selects_the_pool(directory, client):
    with served.in_thread(Clients(directory, client)) as link:
        commands = shown_commands(Visitor(link))
    assert len(commands) > (20 if client else 40)  # the administrator may not read the objects
    for line in commands:
        try:
            parameters = parsed(line)
        except click.BadParameter as error:
            assert not isinstance(error, click.MissingParameter), line
            assert placeholders(line), f"{line}: {error}"
        else:
            assert parameters.get("data_dir", directory).resolve() == directory.resolve(), line
            assert line.startswith("mhsm ") or "--data-dir" in line, line
            assert not client or parameters.get("client", client) == client or "role" in parameters, line
