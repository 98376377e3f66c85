"""The HTTP route that ``hsm_pool.common.azure.diagnostic_feed`` describes."""

from __future__ import annotations

from hsm_pool.common.azure import diagnostic_feed
from hsm_pool.partition.api.rest.call import Response, RestCall, Route
from hsm_pool.partition.services.vaults.diagnostics import DiagnosticFeed


def diagnostic_route(feed: DiagnosticFeed) -> Route:
    def read(request: RestCall) -> Response:
        vault, since, cursor = map(request.parameter, ("vault", "since", "cursor"))
        return Response(feed.read(request.call, vault, since, cursor))

    return Route("GET", diagnostic_feed.PATH, "/mhsm.events.v1.EventFeed/ReadDiagnostics", read)
