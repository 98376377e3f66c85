"""HTTPS access to a token issuer, without proxies or redirects."""

from __future__ import annotations

import ssl
import urllib.request
from typing import Any

from hsm_pool.common.settings import Identity


def opener(ca_file: str, identity: Identity | None = None) -> urllib.request.OpenerDirector:
    """Build a URL opener for an issuer that uses no proxy and follows no redirects.

    Args:
        ca_file: The PEM file of the CA for the issuer's certificate.
        identity: The client certificate, if the issuer requires one.
    """
    context = ssl.create_default_context(cafile=ca_file)
    if identity:
        context.load_cert_chain(identity.certificate_file, identity.key_file)
    https = urllib.request.HTTPSHandler(context=context)
    return urllib.request.build_opener(urllib.request.ProxyHandler({}), https, _NoRedirect())


class _NoRedirect(urllib.request.HTTPRedirectHandler):
    """Rejects redirects, because their target is not the configured issuer."""

    def redirect_request(self, *_: Any) -> None:
        """Decline to follow the redirect."""
