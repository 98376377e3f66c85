"""The web application: its routes, and the checks of the session and the CSRF token."""

from __future__ import annotations

import asyncio
import contextlib
import functools
from collections.abc import AsyncIterator, Iterable
from importlib import resources
from typing import Final
from urllib.parse import parse_qsl

from starlette.applications import Starlette
from starlette.concurrency import run_in_threadpool
from starlette.exceptions import HTTPException
from starlette.requests import ClientDisconnect, Request
from starlette.responses import RedirectResponse, Response
from starlette.routing import Mount, Route
from starlette.staticfiles import StaticFiles
from starlette.types import ASGIApp

from hsm_pool.console import forms
from hsm_pool.console.audit_feed import AuditFeed, Verification
from hsm_pool.console.clients import Clients
from hsm_pool.console.guard import Guard
from hsm_pool.console.monitor import Monitor
from hsm_pool.console.pages import (
    access,
    browse,
    ceremonies,
    compatibility,
    controls,
    downloads,
    events,
    object_actions,
    overview,
    requests,
    roles,
    vaults,
)
from hsm_pool.console.pages import (
    resources as resource_pages,
)
from hsm_pool.console.problems import EXPECTED, Problem
from hsm_pool.console.sessions import Sessions, TooManyFailures, matches
from hsm_pool.console.visit import Console, Page, Visit, render

FORM_BYTES_MAX: Final = 256 * 1024
_FORM_FIELDS_MAX: Final = 32
_FORM_SECONDS: Final = 10.0
SECTIONS: Final = (
    overview,
    roles,
    vaults,
    resource_pages,
    events,
    requests,
    compatibility,
    access,
    controls,
    ceremonies,
    object_actions,
    downloads,
    browse,
)


def create_app(clients: Clients, sessions: Sessions, hosts: Iterable[str] = ()) -> ASGIApp:
    """Return the ASGI application. The Host header may have one of ``hosts`` in addition to localhost."""
    feed = AuditFeed(clients.own_reads)
    console = Console(clients, Monitor(clients), feed, Verification(), sessions.uses_secret)
    endpoints = _Endpoints(console, sessions)
    theme = resources.files("hsm_pool.tools").joinpath("theme.css").read_bytes()

    def route(path: str, page: Page, *methods: str) -> Route:
        return Route(path, functools.partial(endpoints.page, page), methods=methods)

    @contextlib.asynccontextmanager
    async def lifespan(_: Starlette) -> AsyncIterator[None]:
        with contextlib.closing(clients), contextlib.closing(console.monitor):
            yield

    routes = [
        Route("/sign-in", endpoints.sign_in, methods=["GET", "POST"]),
        Route("/sign-out", endpoints.sign_out, methods=["POST"]),
        Route("/static/theme.css", lambda _: Response(theme, media_type="text/css")),
        Mount("/static", StaticFiles(packages=[("hsm_pool.console", "static")])),
        *(
            route(f"/actions/{name}", functools.partial(forms.handle, action=action), "GET", "POST")
            for section in SECTIONS
            for name, action in section.ACTIONS.items()
        ),
        route("/vaults/{vault}/secrets/{name}/value", browse.reveal, "GET", "POST"),
        *(route(path, page, "GET") for section in SECTIONS for path, page in section.PAGES.items()),
        route("/{anything:path}", _not_found, "GET"),
    ]
    return Guard(Starlette(routes=routes, lifespan=lifespan), hosts)


class _Endpoints:
    def __init__(self, console: Console, sessions: Sessions) -> None:
        self._console, self._sessions = console, sessions

    async def page(self, page: Page, request: Request) -> Response:
        visit = await self._visit(request)
        return await run_in_threadpool(_show, page, visit) if visit else self._sign_in_page(request)

    async def sign_in(self, request: Request) -> Response:
        cookie, error = None, ""
        if request.method == "POST":
            try:
                cookie = self._sessions.sign_in((await _read_form(request)).get("secret", "").strip())
            except TooManyFailures:
                return self._sign_in_page(request, "Too many wrong secrets. Try again in a minute.", 429)
            error = "The secret is wrong."
        elif request.method == "GET":
            cookie = self._sessions.redeem_link(request.query_params.get("token", ""))
        if not cookie and not self._sessions.find(self._cookie(request)):
            return self._sign_in_page(request, error)
        response = RedirectResponse("/", 303)
        if cookie:
            # Lax, so that the link also works from a page, such as a terminal in a browser.
            secure = request.headers.get("origin", "").startswith("https:")
            response.set_cookie(
                self._sessions.cookie_name, cookie, httponly=True, samesite="lax", secure=secure
            )
        return response

    async def sign_out(self, request: Request) -> Response:
        if await self._visit(request):
            self._sessions.sign_out(self._cookie(request))
        return RedirectResponse("/sign-in", 303)

    async def _visit(self, request: Request) -> Visit | None:
        """Return the request's context (a Visit) for a page handler, or None if the browser is not signed in.

        For a POST, also read the form and check its CSRF token.
        """
        session = self._sessions.find(self._cookie(request))
        if session is None:
            return None
        form: dict[str, str] = {}
        if request.method == "POST":
            form = await _read_form(request)
            if not matches(form.get("csrf_token", ""), session.csrf_token):
                raise HTTPException(403, "The form has expired. Reload the page and try again.")
        return Visit(self._console, request, session, form)

    def _cookie(self, request: Request) -> str:
        return request.cookies.get(self._sessions.cookie_name, "")

    def _sign_in_page(self, request: Request, error: str = "", status: int = 401) -> Response:
        return render(request, "sign_in.html", status, uses_secret=self._sessions.uses_secret, error=error)


def _show(page: Page, visit: Visit) -> Response:
    try:
        return page(visit)
    except EXPECTED as error:
        problem = visit.problem(error)
        return visit.render("problem.html", problem.status, problem=problem)


def _not_found(visit: Visit) -> Response:
    problem = Problem("missing", 404, "Not found", "the console has no such page")
    return visit.render("problem.html", problem.status, problem=problem)


async def _read_form(request: Request) -> dict[str, str]:
    body = bytearray()
    try:
        async with asyncio.timeout(_FORM_SECONDS):
            async for chunk in request.stream():
                body += chunk
                if len(body) > FORM_BYTES_MAX:
                    raise HTTPException(413, f"The form must be at most {FORM_BYTES_MAX} bytes.")
        return dict(parse_qsl(body.decode(), errors="strict", max_num_fields=_FORM_FIELDS_MAX))
    except (ValueError, TimeoutError, ClientDisconnect):
        raise HTTPException(400, "The form is incomplete or not URL-encoded UTF-8.") from None
