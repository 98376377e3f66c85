"""Applies ``$filter``, ``$top`` and ``$skiptoken`` to the lists of the pool's Resource Manager routes."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from typing import Any
from urllib.parse import quote

from hsm_pool.common.azure import resource_filters
from hsm_pool.errors import InvalidField
from hsm_pool.partition.api.rest.call import Response, RestCall


def top(request: RestCall, maximum: int) -> int:
    """Return the page size: ``$top``, but at most ``maximum``."""
    size = request.number("$top")
    if size == 0:
        raise InvalidField("$top must be at least 1", field="$top")
    return min(size or maximum, maximum)


def reject_filter(request: RestCall) -> None:
    if request.parameter("$filter").strip():
        raise InvalidField("$filter must not be set: this list cannot be filtered", field="$filter")


def filtered(request: RestCall, resources: Iterable[Mapping[str, Any]]) -> list[Mapping[str, Any]]:
    wanted = resource_filters.parse(request.parameter("$filter"), resource_filters.RESOURCE_FIELDS)
    return [item for item in resources if resource_filters.matches_resource(wanted, item)]


def page_of(request: RestCall, resources: Iterable[Mapping[str, Any]]) -> Response:
    """Return the requested page of resources that are sorted by lowercase name. The default is all."""
    after = request.position()
    remaining = [item for item in resources if item["name"].lower() > after]
    size = top(request, len(remaining))
    return page(request, remaining[:size], remaining[size - 1]["name"].lower() if remaining[size:] else "")


def page(request: RestCall, items: Sequence[Mapping[str, Any]], last: str) -> Response:
    """Build a page whose ``nextLink`` continues after ``last``, unless that is empty."""
    return request.page(quote(request.path), items, last)
