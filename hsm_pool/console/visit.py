"""The context that a page handler receives: the request, the session and the console's shared state."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from datetime import datetime
from typing import Any, Final
from urllib.parse import urlencode

import jinja2
from starlette.requests import Request
from starlette.responses import HTMLResponse, Response

from hsm_pool.cli.common.suggestions import COMMAND
from hsm_pool.client import command_lines, principal_names
from hsm_pool.client.cloud_errors import CloudError
from hsm_pool.client.connection import NoConnection
from hsm_pool.client.pool import Pool
from hsm_pool.console import assignments, directory, text
from hsm_pool.console.audit_feed import AuditFeed, Verification
from hsm_pool.console.clients import APPLICATION, Clients
from hsm_pool.console.cloud import Cloud
from hsm_pool.console.monitor import Monitor
from hsm_pool.console.principals import Principals
from hsm_pool.console.problems import Problem, problem_of
from hsm_pool.console.sessions import Session
from hsm_pool.errors import InvalidField, PermissionDenied

_NAME = re.compile(r"[0-9A-Za-z-]{1,127}")
_NUMBER = re.compile(r"[0-9]{1,19}")
_FETCH_HEADER: Final = "x-console-fetch"
"""The header that console.js sends when it refreshes a page or loads a form in the background."""


def url(path: str, **query: object) -> str:
    """Append a query string to ``path``, leaving out the parameters whose value is None or ""."""
    encoded = urlencode({name: value for name, value in query.items() if value not in {"", None}})
    return f"{path}?{encoded}" if encoded else path


def _sentence(message: str) -> str:
    """Add a period to a message, and capitalize it unless it starts with an identifier."""
    message = message if message.endswith((".", "?", ":")) else f"{message}."
    return message[0].upper() + message[1:] if message.partition(" ")[0].isalpha() else message


def _time(moment: datetime | None) -> str:
    return f"{moment:%Y-%m-%d %H:%M} UTC" if moment else "Never"


_TEMPLATES: Final = jinja2.Environment(
    loader=jinja2.PackageLoader("hsm_pool.console"),
    autoescape=True,
    finalize=text.neutralize,
    auto_reload=False,
    undefined=jinja2.StrictUndefined,
    trim_blocks=True,
    lstrip_blocks=True,
)
_TEMPLATES.globals.update(
    url=url, operand=command_lines.Operand, join=command_lines.join, placeholders=command_lines.placeholders
)
_TEMPLATES.filters.update(sentence=_sentence, time=_time, number="{:,}".format, scope=assignments.describe)
_TEMPLATES.filters.update(
    exact=text.exact, neutralize_block=text.neutralize_block, with_symbols=text.with_symbols
)
_TEMPLATES.globals.update(placeholder_pattern=command_lines.PLACEHOLDER.pattern)
_TEMPLATES.tests["command"] = COMMAND.match


def render(request: Request, template: str, status: int = 200, **values: Any) -> Response:
    """Render a template in the theme that the browser has chosen."""
    theme = request.cookies.get("mhsm-theme", "")
    html = _TEMPLATES.get_template(template).render(
        theme=theme if theme in {"light", "dark"} else "", **values
    )
    return HTMLResponse(html, status)


@dataclass(frozen=True, slots=True)
class Console:
    """The state that all requests share."""

    clients: Clients
    monitor: Monitor
    feed: AuditFeed
    verification: Verification
    can_sign_out: bool


@dataclass(slots=True)
class Visit:
    """The context of one HTTP request from a signed-in browser, including the page's navigation state."""

    console: Console
    request: Request
    session: Session
    form: Mapping[str, str]
    title: str = "Console"
    section: str = ""
    """The highlighted entry of the navigation."""
    vault: str = ""
    object_scope: str = ""
    """The scope of the key, secret or certificate that the page is about."""
    tab: str = ""
    """The highlighted tab of the vault."""
    trail: list[tuple[str, str]] = field(default_factory=list)
    """The label and URL of each parent page."""
    _caller: str = APPLICATION
    _principals: Principals | None = None
    _cloud: Cloud | None = None
    _directory: list[directory.Entry] | None = None

    @property
    def clients(self) -> Clients:
        return self.console.clients

    @property
    def principals(self) -> Principals:
        """The pool's named principals, which are read once for each request."""
        if self._principals is None:
            self._principals = Principals(principal_names.load(self.clients.connection()), self._labels)
        return self._principals

    @property
    def cloud(self) -> Cloud:
        self._cloud = self._cloud or Cloud(self.clients)
        return self._cloud

    def read_directory(self) -> list[directory.Entry]:
        """Return the principals in the directory, which are read once for each request."""
        if self._directory is None:
            self._directory = directory.read(self.cloud)
        return self._directory

    def _labels(self) -> dict[str, str]:
        try:
            return {entry.object_id: entry.label for entry in self.read_directory()}
        except (CloudError, PermissionDenied):
            return {}

    def pool(self, default: str, timeout_seconds: float | None = None) -> Pool:
        """Return a cached gRPC client for the pool. See :meth:`Clients.pool` for the arguments.

        This also remembers ``default``, the name of the client certificate. If a call is then denied,
        :meth:`problem` can report which principal lacks the permission.
        """
        self._caller = default
        return self.clients.pool(default, timeout_seconds)

    def parameter(self, name: str) -> str:
        """Return the value of the request's path or query parameter ``name``, or "" if it is absent."""
        return str(self.request.path_params.get(name) or self.request.query_params.get(name, ""))

    def name(self, parameter: str, *, required: bool = True) -> str:
        """Return the vault, object or version name in the request parameter ``parameter``.

        The name is validated, so that it is safe to use as a path segment. If ``required`` is false and the
        parameter is absent, return "".
        """
        value = self.parameter(parameter)
        return valid_name(value, parameter) if value or required else ""

    def number(self, parameter: str, maximum: int) -> int:
        return valid_number(self.parameter(parameter), parameter, maximum)

    def problem(self, error: Exception) -> Problem:
        return problem_of(error, self.clients.principal(self._caller), self.vault, self.object_scope)

    def render(self, template: str, status: int = 200, **values: Any) -> Response:
        notice = None
        if _FETCH_HEADER in self.request.headers:
            status = 200  # the page reports the problem; browsers would log each refresh as an error
        else:
            notice, self.session.notice = self.session.notice, None
        try:
            connection = self.clients.connection()
            pool_id, pool_name = connection.pool_id, connection.gateway.hsm_name if connection.gateway else ""
        except NoConnection:
            pool_id = pool_name = ""
        return render(
            self.request,
            template,
            status,
            visit=self,
            notice=notice,
            pool_id=pool_id,
            pool_name=pool_name,
            command=self.clients.command,
            **values,
        )


Page = Callable[[Visit], Response]


def valid_name(value: str, what: str) -> str:
    if not _NAME.fullmatch(value):
        raise InvalidField(f"{what} must be 1 to 127 letters, digits and hyphens", field=what)
    return value


def valid_number(value: str, what: str, maximum: int, minimum: int = 0) -> int:
    if not _NUMBER.fullmatch(value) or not minimum <= int(value) <= maximum:
        raise InvalidField(f"{what} must be a whole number from {minimum} to {maximum}", field=what)
    return int(value)
