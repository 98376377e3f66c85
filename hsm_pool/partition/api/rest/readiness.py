"""The readiness endpoint, ``GET /_mhsm/ready``. It needs no token and is not audited."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

import orjson

from hsm_pool.common import firewall
from hsm_pool.errors import Overloaded
from hsm_pool.partition.api.http.http_server import Application
from hsm_pool.partition.api.http.messages import HttpRequest, HttpResponse, error_body

PATH: Final = "/_mhsm/ready"
_FEATURES: Final = {firewall.SUPPORT_HEADER: "enforced"}
_READY: Final = HttpResponse(200, _FEATURES, b'{"ready":true}')
_NOT_READY: Final = HttpResponse(503, {"Retry-After": "1", **_FEATURES}, b'{"ready":false}')
_NOT_ALLOWED: Final = HttpResponse(
    405,
    {"Allow": "GET, HEAD"},
    orjson.dumps(error_body("MethodNotAllowed", "the method must be GET or HEAD")),
)


class WithReadiness:
    """Responds to readiness probes, and passes all other requests to an application.

    ``is_ready`` must not block. ``keep_awake`` is called for a probe with the query ``wake``.
    """

    def __init__(
        self, application: Application, is_ready: Callable[[], bool], keep_awake: Callable[[], None]
    ) -> None:
        self._application = application
        self._is_ready = is_ready
        self._keep_awake = keep_awake

    def handle(self, request: HttpRequest, *, inline: bool = False, alone: bool = False) -> HttpResponse:
        if not request.target.startswith(PATH) or request.target.partition("?")[0] != PATH:
            return self._application.handle(request, inline=inline, alone=alone)
        if request.method not in {"GET", "HEAD"}:
            return _NOT_ALLOWED
        if request.target == f"{PATH}?wake":
            self._keep_awake()
        return _READY if self._is_ready() else _NOT_READY

    def reject(self, request: HttpRequest, error: Overloaded) -> HttpResponse:
        return self._application.reject(request, error)

    def flush_audit(self) -> HttpResponse | None:
        return self._application.flush_audit()
