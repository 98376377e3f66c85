"""Adds the gateway and the pool's CAs to a program's own proxy and trust variables."""

from __future__ import annotations

import socket
from collections.abc import Iterable, Mapping
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

from hsm_pool.client.azure import ca_bundles, proxy_settings
from hsm_pool.client.azure.proxy_settings import DIRECT_HOSTS, OUTER_PROXY, ProxySettings, split_hosts
from hsm_pool.cloud.programs import java
from hsm_pool.cloud.routing import routes
from hsm_pool.common.files.atomic_write import write_atomically

_DIRECT_ADDRESSES: Final = ("0.0.0.0", "169.254.169.254")  # noqa: S104 - not bound
"""The program's own server, and the metadata service, which must be unreachable as it is outside Azure."""


def create(
    gateway_url: str, bundle: Path, pool_cas: Iterable[Path], inherited: Mapping[str, str]
) -> dict[str, str]:
    """Return the variables, and write their files beside ``bundle``. No value has a proxy's password."""
    bundles = ca_bundles.Bundles(bundle, pool_cas, inherited)
    source = bundles.for_certificates(java.inherited_cas(inherited))
    trust_store = source.with_name(source.name.replace(bundle.name, java.TRUST_STORE))
    if not trust_store.is_file() or trust_store.stat().st_mtime_ns <= source.stat().st_mtime_ns:
        write_atomically(trust_store, java.java_trust_store(source.read_bytes()), 0o644)
    gateway = urlsplit(gateway_url)
    return {
        **_proxy_variables(gateway_url, inherited),
        **{name: bundles.for_variable(name) for name in ca_bundles.VARIABLES},
        **java.java_variables(inherited, gateway.hostname or "", gateway.port or 0, trust_store),
    }


def outer_proxy(inherited: Mapping[str, str]) -> dict[str, str]:
    """Return the variable from which a nested command learns the user's proxy. It must not be printed."""
    if name := proxy_settings.https_variable(inherited):
        return {OUTER_PROXY: inherited[name]}
    return {}


def guarded(variables: Mapping[str, str], gateway_url: str) -> dict[str, str]:
    """Return ``variables`` for a program that may reach other machines only through the gateway.

    The gateway then applies the user's proxies and NO_PROXY, also for plain HTTP and for nested commands.
    """
    direct = [host for host in (*_DIRECT_ADDRESSES, socket.gethostname()) if not routes.may_cover_azure(host)]
    gateway = urlsplit(gateway_url)
    return {
        **variables,
        **dict.fromkeys(proxy_settings.NO_PROXY_VARIABLES, ",".join([DIRECT_HOSTS, *direct])),
        **dict.fromkeys(("http_proxy", "HTTP_PROXY", OUTER_PROXY), gateway_url),
        proxy_settings.OUTER_NO_PROXY: "",
        **java.guarded_variables(variables, gateway.hostname or "", gateway.port or 0, direct),
    }


def _proxy_variables(gateway_url: str, inherited: Mapping[str, str]) -> dict[str, str]:
    variables = dict.fromkeys(("HTTPS_PROXY", "https_proxy", proxy_settings.GATEWAY_URL), gateway_url)
    variables["NODE_USE_ENV_PROXY"] = "1"
    for name, value in proxy_settings.no_proxy_with_loopback(inherited).items():
        hosts = split_hosts(f"{DIRECT_HOSTS},{value}")
        variables[name] = ",".join(host for host in hosts if not routes.may_cover_azure(host))
    settings = ProxySettings.inherit(inherited)
    if settings.no_proxy == "*":  # that entry is gone, but plain HTTP must still go directly
        variables |= {name: "" for name in proxy_settings.HTTP_VARIABLES if name in inherited}
    if settings.https_url:
        variables[proxy_settings.OUTER_NO_PROXY] = settings.no_proxy
    elif OUTER_PROXY in inherited:  # the user has since removed the proxy
        variables[OUTER_PROXY] = ""
    return variables
