"""Reads the user's own proxy from the environment, also after ``mhsm run`` has replaced it with a gateway."""

from __future__ import annotations

import base64
import json
import re
import socket
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import astuple, dataclass, field
from ipaddress import ip_address, ip_network
from typing import Final, Self
from urllib.parse import unquote_to_bytes, urlsplit

DIRECT_HOSTS: Final = "localhost,.localhost,127.0.0.1,::1"
GATEWAY_URL: Final = "MHSM_GATEWAY_URL"
"""While HTTPS_PROXY names this gateway, the following two variables have the user's own settings."""
OUTER_PROXY: Final = "MHSM_OUTER_PROXY"
OUTER_NO_PROXY: Final = "MHSM_OUTER_NO_PROXY"
HTTP_VARIABLES: Final = ("http_proxy", "HTTP_PROXY", "all_proxy", "ALL_PROXY")
NO_PROXY_VARIABLES: Final = ("no_proxy", "NO_PROXY")
_HTTPS_VARIABLES: Final = ("https_proxy", "HTTPS_PROXY", "all_proxy", "ALL_PROXY")
_HTTP_PORT: Final = 80
_SETTINGS_BYTES_MAX: Final = 1024 * 1024


@dataclass(frozen=True, slots=True)
class Proxy:
    host: str
    port: int
    authorization: bytes = field(default=b"", repr=False)
    """The Proxy-Authorization header with its line end, if the URL has credentials."""

    @classmethod
    def parse(cls, url: str) -> Self | None:
        """Return None unless ``url`` has the form ``[http://][USER:PASSWORD@]HOST[:PORT]``."""
        scheme, _, rest = url.strip().rpartition("://")
        # Given a password with "/" or "#", urlsplit would return a part of the credentials as the host.
        credentials, _, address = rest.rpartition("@")
        with suppress(ValueError):
            authorization = b""
            if credentials:
                user, _, password = credentials.partition(":")
                encoded = base64.b64encode(unquote_to_bytes(f"{user}:{password}"))
                authorization = b"Proxy-Authorization: Basic %s\r\n" % encoded
            parts = urlsplit(f"//{address}")
            if scheme.lower() in {"", "http"} and parts.hostname:
                return cls(parts.hostname, parts.port or _HTTP_PORT, authorization)
        return None


@dataclass(frozen=True, slots=True, repr=False)
class ProxySettings:
    """The proxies' URLs for HTTPS and for plain HTTP, which may contain passwords, and their exceptions."""

    https_url: str = ""
    no_proxy: str = ""
    http_url: str = ""

    @classmethod
    def inherit(cls, variables: Mapping[str, str], *, with_http: bool = False) -> Self:
        no_proxy = _first(variables, NO_PROXY_VARIABLES)
        if _is_nested(variables):
            no_proxy += "," + variables.get(OUTER_NO_PROXY, "")
        return cls(
            https_url=variables.get(https_variable(variables), ""),
            no_proxy=",".join(split_hosts(no_proxy)),
            http_url=_first(variables, HTTP_VARIABLES) if with_http else "",
        )

    def to_socket(self) -> socket.socket:
        """Return a socket for a child to inherit, which keeps the passwords out of arguments and files."""
        sender, receiver = socket.socketpair()
        with sender:
            sender.setblocking(False)
            sender.sendall(json.dumps(astuple(self)).encode())
        return receiver

    @classmethod
    def from_socket(cls, descriptor: int) -> Self:
        """Read the settings, and leave them in the socket for the child's next start."""
        with socket.socket(fileno=descriptor) as receiver:
            return cls(*json.loads(receiver.recv(_SETTINGS_BYTES_MAX, socket.MSG_PEEK)))

    def proxy_for(self, host: str, port: int, *, plain_http: bool = False) -> Proxy | None:
        """Return the proxy for a normalized host name, or None for a direct connection."""
        if any(_matches(entry, host, port) for entry in split_hosts(f"{DIRECT_HOSTS},{self.no_proxy}")):
            return None
        return Proxy.parse(self.http_url if plain_http else self.https_url)


def https_variable(variables: Mapping[str, str]) -> str:
    """Return the name of the variable that has the user's own proxy for HTTPS, or "" if there is none."""
    names = (OUTER_PROXY,) if _is_nested(variables) else _HTTPS_VARIABLES
    return next(filter(variables.get, names), "")


def split_hosts(no_proxy: str) -> list[str]:
    return list(dict.fromkeys(re.findall(r"[^,\s]+", no_proxy)))


def no_proxy_with_loopback(variables: Mapping[str, str]) -> dict[str, str]:
    """Return both spellings of NO_PROXY, with the pool's own hosts added to the inherited ones."""
    values = {}
    for name in NO_PROXY_VARIABLES:
        value = _first(variables, (name, *NO_PROXY_VARIABLES))
        if value != "*":  # most clients accept it only as the whole value
            value = ",".join(split_hosts(f"{DIRECT_HOSTS},{value}"))
        values[name] = value
    return values


def _first(variables: Mapping[str, str], names: Iterable[str]) -> str:
    return next(filter(None, map(variables.get, names)), "")


def _is_nested(variables: Mapping[str, str]) -> bool:
    gateway = Proxy.parse(variables.get(GATEWAY_URL, ""))
    proxy = Proxy.parse(_first(variables, _HTTPS_VARIABLES))  # its credentials may state a region
    return bool(gateway and proxy and (gateway.host, gateway.port) == (proxy.host, proxy.port))


def _matches(entry: str, host: str, port: int) -> bool:
    """Return whether a NO_PROXY entry covers a host. It is ``*``, a domain, an address or a CIDR range."""
    name = entry.lower().removesuffix(f":{port}").strip("[]")
    with suppress(ValueError):
        return ip_address(host) in ip_network(name, strict=False)
    return name == "*" or f".{host}".endswith("." + name.lstrip("*").strip("."))
