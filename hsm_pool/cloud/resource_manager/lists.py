"""Applies ``$filter``, ``$top`` and ``$skiptoken`` to a collection."""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable
from typing import Final
from urllib.parse import quote, urlencode

from hsm_pool import limits
from hsm_pool.cloud.documents import Document
from hsm_pool.cloud.messages import Response
from hsm_pool.cloud.resource_manager.provider import ArmCall
from hsm_pool.common.azure import azure_hosts, resource_filters
from hsm_pool.errors import InvalidField

_TOP: Final = re.compile(r"[1-9][0-9]{0,8}")


def page(call: ArmCall, items: Iterable[Document], filter_fields: Collection[str] | None) -> Response:
    """Return one page of the matching items, ordered by id.

    The skip token is the last id of the previous page, so it stays valid when items are added or deleted.

    Raises:
        InvalidField: A parameter is malformed or not supported.
    """
    query = call.request.query
    if filter_fields is not None and (text := query.get("$filter", "").strip()):
        if not filter_fields:
            raise InvalidField(f"$filter is not supported for {call.id.type}", field="$filter")
        wanted = resource_filters.parse(text, filter_fields)
        items = (item for item in items if resource_filters.matches_resource(wanted, item))
    top = query.get("$top", str(limits.RESOURCE_PAGE_SIZE_MAX))
    if not _TOP.fullmatch(top):
        raise InvalidField("$top must be a positive integer", field="$top")
    size, after = min(int(top), limits.RESOURCE_PAGE_SIZE_MAX), query.get("$skiptoken", "")
    remaining = sorted((item for item in items if _position(item) > after), key=_position)
    if len(remaining) <= size:
        return Response(200, {"value": remaining})
    parameters = urlencode({**query, "$skiptoken": _position(remaining[size - 1])}, safe="$", quote_via=quote)
    link = f"https://{azure_hosts.RESOURCE_MANAGER}{call.id.url_path}?{parameters}"
    return Response(200, {"value": remaining[:size], "nextLink": link})


def _position(item: Document) -> str:
    if item.get("isPrimary") is True:
        return "0"  # Azure lists a Managed HSM's primary region first
    return str(item.get("id") or item.get("name") or item).lower()
