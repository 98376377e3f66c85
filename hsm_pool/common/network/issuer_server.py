"""HTTPS access to a token issuer, without proxies or redirects."""

from __future__ import annotations

import http.client
import ssl
import urllib.request
from typing import Any, Final

from hsm_pool.common.network import trusted_cas
from hsm_pool.common.settings import Identity, PartitionSettings

_FAILOVER_SECONDS: Final = 2.0


def machine_hosts(settings: PartitionSettings) -> list[str]:
    """Return the address of each machine of the pool, in the same order for every partition."""
    endpoints = {peer.index: peer.peer_endpoint for peer in settings.peers}
    endpoints[settings.index] = settings.peer_endpoint
    return list(dict.fromkeys(endpoints[index].rpartition(":")[0] for index in sorted(endpoints)))


def opener(
    ca_file: str, identity: Identity | None = None, *, failover: bool = False
) -> urllib.request.OpenerDirector:
    """Build a URL opener without proxies or redirects. ``identity`` is a client certificate.

    ``failover`` shortens the timeout for connecting, for a caller that has another machine to try.
    """
    context = trusted_cas.client_context(ca_file)
    if identity:
        context.load_cert_chain(identity.certificate_file, identity.key_file)
    handler = _FailoverHandler if failover else urllib.request.HTTPSHandler
    return urllib.request.build_opener(
        urllib.request.ProxyHandler({}), handler(context=context), _NoRedirect()
    )


class _FailoverConnection(http.client.HTTPSConnection):
    def connect(self) -> None:
        response_timeout = self.timeout
        self.timeout = _FAILOVER_SECONDS
        super().connect()
        self.sock.settimeout(response_timeout)


class _FailoverHandler(urllib.request.HTTPSHandler):
    def __init__(self, context: ssl.SSLContext) -> None:
        super().__init__(context=context)
        self._tls = context

    def https_open(self, req: urllib.request.Request) -> http.client.HTTPResponse:
        return self.do_open(_FailoverConnection, req, context=self._tls)


class _NoRedirect(urllib.request.HTTPRedirectHandler):
    """Rejects redirects, because their target is not the configured issuer."""

    def redirect_request(self, *_: Any) -> None:
        """Decline to follow the redirect."""
