"""Applies ``$filter``, ``$top`` and ``$skiptoken`` to a Graph collection."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Final
from urllib.parse import quote, urlencode

from hsm_pool import limits
from hsm_pool.cloud.documents import Document
from hsm_pool.cloud.messages import Request, Response
from hsm_pool.common.azure import azure_hosts, resource_filters
from hsm_pool.errors import InvalidField

_LIST_FIELDS: Final = ("servicePrincipalNames", "identifierUris", "tags")
_NAME_FIELDS: Final = (
    "id",
    "appId",
    "displayName",
    "servicePrincipalNames",
    "userPrincipalName",
    "mail",
    "mailNickname",
)
_OTHER_FIELDS: Final = (
    "accountEnabled",
    "mailEnabled",
    "securityEnabled",
    "servicePrincipalType",
    "name",
    "issuer",
    "subject",
)
_FIELDS: Final = tuple(dict.fromkeys((*_NAME_FIELDS, *_LIST_FIELDS, *_OTHER_FIELDS)))
_LENGTH_MAX: Final = 4096
_STRING: Final = re.compile(r"('(?:[^']|'')*'?)")
_ANY: Final = re.compile(r"\b(\w{1,32})/any\( ?\w{1,32} ?: ?\w{1,32} eq \Z")
_NAMING: Final = re.compile(r"\b(\w{1,32})(?:/any\([\w :]{1,80}| eq | ?, ?)\Z")
_NUMBER: Final = re.compile(r"[0-9]{1,9}")


class Filter:
    """A request's ``$filter``: Resource Manager's grammar, and ``FIELD/any(x:x eq 'value')``.

    Raises:
        InvalidField: The filter is malformed or not supported.
    """

    def __init__(self, request: Request) -> None:
        text = request.query.get("$filter", "")
        if len(text) > _LENGTH_MAX or "\n" in text:
            raise InvalidField(
                f"$filter must be one line of at most {_LENGTH_MAX} characters", field="$filter"
            )
        parts = _STRING.split(text)  # quoted strings are at the odd indexes
        naming = _NAMING.search(parts[0]) if parts[1:] else None
        self._field = naming[1].lower() if naming else ""
        is_name = self._field in map(str.lower, _NAME_FIELDS)
        self.name = parts[1][1:-1].replace("''", "'") if is_name else ""
        """The name or id for which the first term with a string searches, or ""."""
        for index in range(1, len(parts), 2):
            # A list is compared as lines of text, so an item is a substring between two line breaks.
            if match := _ANY.search(parts[index - 1]):
                parts[index - 1] = parts[index - 1][: match.start()]
                parts[index] = f"substringof('\n{parts[index][1:-1]}\n', {match[1]}"
        self._matches = resource_filters.parse("".join(parts), _FIELDS)

    def matches(self, item: Document) -> bool:
        return self._matches(_comparable(item))

    def matches_named(self, item: Document) -> bool:
        """Return whether the object that :attr:`name` identifies matches the other terms."""
        field = next(name for name in _NAME_FIELDS if name.lower() == self._field)
        return self.matches({**item, field: [self.name] if field in _LIST_FIELDS else self.name})


def filtered_page(request: Request, items: Iterable[Document]) -> Response:
    """Return one page of the items that match the request's filter."""
    return page(request, filter(Filter(request).matches, items))


def page(request: Request, items: Iterable[Document]) -> Response:
    """Return one page of the items, ordered by id. The skip token is the last id of the previous page.

    Raises:
        InvalidField: A parameter is malformed or not supported.
    """
    query = request.query
    for name in ("$search", "$skip"):
        if name in query:
            raise InvalidField(f"{name} is not supported", field=name)
    top = query.get("$top", str(limits.RESOURCE_PAGE_SIZE_MAX))
    if not _NUMBER.fullmatch(top) or not int(top):
        raise InvalidField("$top must be a positive integer", field="$top")
    size, after = min(int(top), limits.RESOURCE_PAGE_SIZE_MAX), query.get("$skiptoken", "")
    remaining = sorted((item for item in items if item["id"] > after), key=lambda item: item["id"])
    if len(remaining) <= size:
        return Response(200, {"value": remaining})
    parameters = urlencode({**query, "$skiptoken": remaining[size - 1]["id"]}, safe="$", quote_via=quote)
    link = f"https://{azure_hosts.GRAPH}/{quote('/'.join(request.parts), safe='/$')}?{parameters}"
    return Response(200, {"value": remaining[:size], "@odata.nextLink": link})


def _comparable(item: Document) -> dict[str, str]:
    fields = {name.lower(): "" if item.get(name) is None else str(item[name]) for name in _FIELDS}
    return fields | {name.lower(): "\n".join(["", *(item.get(name) or []), ""]) for name in _LIST_FIELDS}
