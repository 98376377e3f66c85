"""Middleware that rejects requests from other sites and adds the security headers to every response."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final

from starlette.datastructures import Headers, MutableHeaders
from starlette.responses import PlainTextResponse
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from hsm_pool.common.network.addresses import is_ip_address

HEADERS: Final = {
    "Content-Security-Policy": "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; "
    "connect-src 'self'; form-action 'self'; base-uri 'none'; frame-ancestors 'none'",
    "Cache-Control": "no-store",
    "Cross-Origin-Resource-Policy": "same-origin",
    # With no-referrer, browsers would send "Origin: null" with the console's own forms.
    "Referrer-Policy": "same-origin",
    "X-Content-Type-Options": "nosniff",
}
_HOST = re.compile(r"(?:\[(?P<address>[0-9a-f:.]+)\]|(?P<name>[0-9a-z._-]+))(?::[0-9]{1,5})?")


class Guard:
    """Checks the Host, Origin and Sec-Fetch-Site headers.

    The Host header may have any port, because containers and SSH tunnels forward ports. It may also be any IP
    address: the check protects against DNS rebinding, and that attack requires a host name.
    """

    def __init__(self, app: ASGIApp, hosts: Iterable[str]) -> None:
        self._app = app
        self._names = {"localhost", *(host.lower() for host in hosts)}

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        if scope["type"] == "lifespan":
            await self._app(scope, receive, send)
            return

        async def send_with_headers(message: Message) -> None:
            if message["type"] == "http.response.start":
                MutableHeaders(scope=message).update(HEADERS)
            await send(message)

        reason = self._rejection(scope["method"], Headers(scope=scope))
        await (PlainTextResponse(reason, 403) if reason else self._app)(scope, receive, send_with_headers)

    def _rejection(self, method: str, headers: Headers) -> str:
        host = headers.get("host", "").lower()
        if not self._is_own(host):
            return "The console does not serve this host name. Add it with mhsm console --allow-host."
        origin = headers.get("origin")
        reads = method in {"GET", "HEAD"}
        if origin not in {f"http://{host}", f"https://{host}"} and (origin is not None or not reads):
            return "The request must come from a page of the console."
        # Another site may link to the console, but not load anything from it. Other ports are "same-site".
        foreign = headers.get("sec-fetch-site", "none") not in {"none", "same-origin"}
        if foreign and not (reads and headers.get("sec-fetch-dest") == "document"):
            return "The request must come from a page of the console."
        return ""

    def _is_own(self, host: str) -> bool:
        match = _HOST.fullmatch(host)
        if match is None:
            return False
        name = match["address"] or match["name"]
        return is_ip_address(name) or name in self._names
