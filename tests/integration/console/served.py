"""A console on a loopback port, as a thread or as the real command, and an HTTP client that uses it."""

from __future__ import annotations

import contextlib
import html
import html.parser
import os
import re
import shlex
import socket
import subprocess
import sys
import threading
from collections.abc import Iterator, Mapping, Sequence
from pathlib import Path

import click
import requests
import uvicorn

from fabric_controller.cli import cli as mhsm_fabric
from hsm_pool.cli.main import mhsm
from hsm_pool.console.app import SECTIONS, create_app
from hsm_pool.console.clients import Clients
from hsm_pool.console.sessions import Sessions

SECONDS = 90
_NUMBERS = re.compile(r"[0-9a-f-]{32,}|\d+")
_WITHOUT_LINK = ("restart", "patch", "fail-over", "continue-work", "abandon-work", "fault/remove?id=1")
_CEREMONIES = ("ceremony/activate", "ceremony/unlock")


@contextlib.contextmanager
def in_thread(clients: Clients, secret: str = "", hosts: Sequence[str] = ()) -> Iterator[str]:
    """Serve a console in this process and yield its link."""
    sessions = Sessions("session", secret)
    server = uvicorn.Server(uvicorn.Config(create_app(clients, sessions, hosts), log_config=None, ws="none"))
    with socket.create_server(("127.0.0.1", 0)) as listener:
        thread = threading.Thread(target=server.run, args=([listener],))
        link = f"http://127.0.0.1:{listener.getsockname()[1]}/sign-in?token={sessions.link_token}"
        thread.start()
        try:
            yield link
        finally:
            server.should_exit = True
            thread.join()


@contextlib.contextmanager
def as_command(
    directory: Path,
    *options: str,
    program: Sequence[str] = (sys.executable, "-m", "hsm_pool.cli"),
    environment: Mapping[str, str] = os.environ,
) -> Iterator[str]:
    """Run mhsm console and yield its link. It must print nothing else, and exit with 0 on SIGTERM."""
    with subprocess.Popen(
        [*program, "console", "--no-browser", *options],
        env={**environment, "MHSM_DATA_DIR": str(directory)},
        cwd=directory.parent,
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    ) as process:
        try:
            link = process.stdout.readline()
            assert link.startswith("http://"), process.stderr.read()
            yield link.removesuffix("\n")
        finally:
            process.terminate()
            output, errors = process.communicate(timeout=SECONDS)
            sys.stderr.write(errors)
    assert (process.returncode, output) == (0, "")
    assert "Traceback" not in errors


def text_of(response: requests.Response) -> str:
    """Return the visible text of a page's main part, with single spaces."""
    main = response.text.partition("<main")[2].partition(">")[2]
    return " ".join(html.unescape(re.sub(r"<[^>]*>", " ", main)).split())


def commands_in(response: requests.Response) -> list[str]:
    """Return the commands that a page offers to copy."""
    found = re.findall(r'"command"><code[^>]*>(.*?)</code>', response.text, re.DOTALL)
    return [html.unescape(re.sub(r"</?(span|var)>", "", text)) for text in found]


def parsed(line: str) -> dict:
    """Parse a command that a page shows with the real CLI, without running it, and return its parameters."""
    program, *words = shlex.split(line.partition(" | grep ")[0])
    command = {"mhsm": mhsm, "mhsm-fabric": mhsm_fabric}[program]
    while isinstance(command, click.Group):
        command = command.get_command(click.Context(command), words.pop(0))
    return command.make_context(program, words).params


class _Inputs(html.parser.HTMLParser):
    def __init__(self) -> None:
        super().__init__()
        self.values: dict[str, str] = {}
        self._name = ""

    def handle_starttag(self, tag: str, attrs: list[tuple[str, str | None]]) -> None:
        found = dict(attrs)
        if tag in {"input", "select", "textarea"} and "name" in found:
            self._name = found["name"]
            self.values[self._name] = found.get("value") or ""
        elif tag == "option" and "selected" in found:
            self.values[self._name] = found.get("value") or ""

    def handle_data(self, data: str) -> None:
        if self.lasttag == "textarea" and self._name:
            self.values[self._name] = data.removeprefix("\n")

    def handle_endtag(self, tag: str) -> None:
        if tag == "textarea":
            self._name = ""


def inputs_of(response: requests.Response) -> dict[str, str]:
    """Return the values that a browser would submit for a page's form, without the CSRF token."""
    parser = _Inputs()
    parser.feed(response.text)
    return {name: value for name, value in parser.values.items() if name != "csrf_token"}


class Visitor:
    """Sends requests as a browser without JavaScript does."""

    def __init__(self, link: str, *, sign_in: bool = True) -> None:
        self.origin = "/".join(link.split("/")[:3])
        self.http = requests.Session()
        self.http.trust_env = False
        self.http.headers["Connection"] = "close"  # the server may close an idle one during a request
        self._csrf_token = ""
        if sign_in:
            assert self.http.get(link, allow_redirects=False, timeout=SECONDS).status_code == 303

    @property
    def csrf_token(self) -> str:
        """The session's token, from a form that needs no pool."""
        if not self._csrf_token:
            self._csrf_token = re.search(r'"csrf_token" value="(.*?)"', self.get("/actions/key/create").text)[
                1
            ]
        return self._csrf_token

    def get(self, path: str, **headers: str) -> requests.Response:
        """Load a page."""
        return self.http.get(self.origin + path, headers=headers, timeout=SECONDS)

    def post(self, path: str, **fields: str) -> requests.Response:
        """Submit a form, and follow the redirect."""
        data = {"csrf_token": self.csrf_token, **fields}
        return self.http.post(self.origin + path, data, headers={"Origin": self.origin}, timeout=SECONDS)

    def act(self, path: str, **fields: str) -> requests.Response:
        """Submit an action, which must succeed, and return the next page."""
        response = self.post(f"/actions/{path}", **fields)
        assert response.history, text_of(response) or response.text
        return response

    def text(self, path: str) -> str:
        """Return the text of a page."""
        return text_of(self.get(path))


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
