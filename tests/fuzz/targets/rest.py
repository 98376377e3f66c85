"""Bodies of REST requests, handled by the real routes and services of a pool in this process."""

from __future__ import annotations

import contextlib
import itertools
import json
import tempfile
from functools import cache, partial
from pathlib import Path
from typing import Any

import structlog

from hsm_pool.common import logs
from hsm_pool.errors import InternalError, MHSMError
from hsm_pool.partition.api.http.messages import HttpRequest
from tests.fuzz.rest_requests import REQUESTS, UNIQUE, Request, prepare
from tests.fuzz.target import Parser, Target
from tests.support.in_process.pool import InProcessPool
from tests.support.running_pool import make_officers, until

_REQUESTS_PER_NAME = 90
_numbers = itertools.count()
_resources = contextlib.ExitStack()


class _Rejected(Exception):
    """The response has a typed error."""


@cache
def _api() -> tuple[Any, str]:
    """Start the pool; return the REST dispatcher of one partition and an Authorization header."""
    directory = Path(_resources.enter_context(tempfile.TemporaryDirectory()))
    _resources.callback(_api.cache_clear)
    _resources.callback(structlog.configure, **structlog.get_config())
    with contextlib.redirect_stderr(_resources.enter_context((directory / "log").open("w"))):
        logs.configure()
    pool = InProcessPool(directory / "pool")
    _resources.callback(pool.down)
    pool.activate(make_officers(3), 2)
    authorization = prepare(pool).authorization["Authorization"]
    dispatcher = pool.servers[0]._rest._application._application  # inside the readiness endpoint
    to_typed_error = dispatcher._pipeline._translate

    def fail(error: Exception, *arguments: Any) -> MHSMError:
        shown: MHSMError = to_typed_error(error, *arguments)
        if isinstance(shown, InternalError):
            raise error  # with its traceback, in place of a 500 response
        return shown

    dispatcher._pipeline._translate = fail
    return dispatcher, authorization


def _send(request: Request, body: bytes) -> None:
    dispatcher, authorization = _api()
    path = request.path.replace(UNIQUE, f"name-{next(_numbers) // _REQUESTS_PER_NAME}")
    headers = {"host": request.host, "authorization": authorization, "content-type": "application/json"}
    message = HttpRequest(request.method, f"{path}?api-version=7.5", headers, body, "127.0.0.1")

    def response(message: HttpRequest) -> Any:
        """A busy machine can delay a lease renewal, which says nothing about the input."""
        return until(lambda: (found := dispatcher.handle(message)).status != 503 and found, 60, "a response")

    reply = response(message)
    if reply.status >= 400:
        raise _Rejected(reply.body)
    if "roleAssignments" in path:  # an assignment cannot be replaced
        response(message._replace(method="DELETE", body=b""))


def _parser(name: str, request: Request) -> Parser:
    seed = json.dumps(request.body).encode()
    return Parser(name, partial(_send, request), (_Rejected,), lambda: [seed], fixed_seconds=0.5)


TARGET = Target(
    "bodies of REST requests, through the routes and services",
    list(itertools.starmap(_parser, REQUESTS.items())),
    close=_resources.close,
)
