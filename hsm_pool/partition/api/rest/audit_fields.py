"""Reduces a request's URI and User-Agent to values that are safe to store in the audit log."""

from __future__ import annotations

import re
from functools import lru_cache
from typing import Final

from hsm_pool.common.audit import run_tags
from hsm_pool.partition.api.rest.call import API_VERSION
from hsm_pool.partition.audit.record import HttpFields

_FIELD_LENGTH_MAX: Final = 512
_OMITTED: Final = "*"
_HOST: Final = re.compile(r"[0-9A-Za-z.:\[\]_-]{1,259}")
_SEGMENT: Final = re.compile(r"[0-9A-Za-z._()-]{0,127}")
_UNPRINTABLE: Final = re.compile(r"[^ -~]")
_CREDENTIAL: Final = re.compile(
    r"[=%&?@]"  # a connection string, a query, a form, or a URL with a password
    r"|[A-Za-z\"'] ?:(?!//)"  # the name of a header or JSON field
    r"|(?i:bearer|basic) "
    r"|eyJ|Q~|[0-9A-Za-z]{32}"  # a JWT, a client secret of Microsoft Entra, or another key
)
"""Text that the names, versions and comments in a User-Agent do not need, but credentials have."""
_CACHED_LENGTH_MAX: Final = 1_024


def http_fields(host: str, target: str, user_agent: str) -> HttpFields:
    """Return the request's audit fields. Of the query, which can hold a SAS, only ``api-version`` is kept."""
    is_short = len(host) + len(target) + len(user_agent) <= _CACHED_LENGTH_MAX
    return (_sanitize_cached if is_short else _sanitize)(host, target, user_agent)


def _sanitize(host: str, target: str, user_agent: str) -> HttpFields:
    path, _, query = target.partition("?")
    uri = f"https://{host if _HOST.fullmatch(host) else _OMITTED}{_sanitize_path(path)}"
    for parameter in query.split("&"):
        name, _, value = parameter.partition("=")
        if name.lower() in {"api-version", "api%2dversion"} and API_VERSION.fullmatch(value):
            uri += f"?api-version={value}"
            break
    return HttpFields(_shorten(uri), _shorten(_sanitize_user_agent(user_agent)))


_sanitize_cached: Final = lru_cache(maxsize=1_024)(_sanitize)


def _sanitize_path(path: str) -> str:
    """Omit everything from the first unusual segment on, because a key in base64 can contain slashes."""
    segments = path.split("/")
    for index, segment in enumerate(segments):
        if not _SEGMENT.fullmatch(segment):
            return "/".join([*segments[:index], _OMITTED])
    return path


def _sanitize_user_agent(user_agent: str) -> str:
    """Omit everything from the first word that may start a credential, except the tags of ``mhsm run``."""
    if match := _CREDENTIAL.search(user_agent):
        start = user_agent.rfind(" ", 0, match.start()) + 1
        user_agent = " ".join([user_agent[:start] + _OMITTED, *run_tags.find(user_agent[start:])])
    return _UNPRINTABLE.sub(_OMITTED, user_agent)


def _shorten(text: str) -> str:
    """Omit the middle of a long value: the API version and the tags of ``mhsm run`` are at the end."""
    if len(text) <= _FIELD_LENGTH_MAX:
        return text
    half = _FIELD_LENGTH_MAX // 2
    return text[: half - 1] + _OMITTED + text[-half:]
