"""REST routes for private endpoints to the external key manager.

Source: Azure Key Vault REST API, EkmPrivateEndpoint. Operations finish before the response is sent, but
    clients still poll for their status.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from hsm_pool.partition.api.rest.call import POLL_SOON, Response, RestCall, Route
from hsm_pool.partition.api.rest.resource_documents import LOCATION
from hsm_pool.partition.core.model import ExternalEndpoint, ExternalEndpointChange
from hsm_pool.partition.services.registry import Services

_SERVICE: Final = "/mhsm.external_keys.v1.ExternalKeyManagerService/"
_ENDPOINTS: Final = "/ekm/privateendpoint"
_ENDPOINT: Final = f"{_ENDPOINTS}/<endpoint>"
_JOBS: Final = f"{_ENDPOINTS}/operations"


class ExternalEndpointRoutes:
    def __init__(self, services: Services) -> None:
        self._endpoints = services.external_endpoints

    def routes(self) -> Sequence[Route]:
        return (
            Route("GET", _ENDPOINTS, _SERVICE + "ListEkmPrivateEndpoints", self._list),
            Route("GET", _ENDPOINT, _SERVICE + "GetEkmPrivateEndpoint", self._get),
            Route("POST", _ENDPOINT, _SERVICE + "CreateEkmPrivateEndpoint", self._create),
            Route("DELETE", _ENDPOINT, _SERVICE + "DeleteEkmPrivateEndpoint", self._delete),
            Route("GET", f"{_JOBS}/<job>", _SERVICE + "GetEkmPrivateEndpointOperation", self._operation),
        )

    def _list(self, request: RestCall) -> Response:
        return Response({"value": list(map(_document, self._endpoints.all(request.call)))})

    def _get(self, request: RestCall) -> Response:
        return Response(_document(self._endpoints.get(request.call, request.names["endpoint"])))

    def _create(self, request: RestCall) -> Response:
        request.url(_JOBS)  # reject an invalid Host header before the change is committed
        service = request.fields().string("privateLinkServiceId")
        change = self._endpoints.create(request.call, request.names["endpoint"], service)
        return _accepted(request, change)

    def _delete(self, request: RestCall) -> Response:
        request.url(_JOBS)  # reject an invalid Host header before the change is committed
        return _accepted(request, self._endpoints.delete(request.call, request.names["endpoint"]))

    def _operation(self, request: RestCall) -> Response:
        return Response(_operation(self._endpoints.change_of(request.call, request.names["job"])))


def _accepted(request: RestCall, change: ExternalEndpointChange) -> Response:
    url = request.url(f"{_JOBS}/{change.job_id}")
    return Response(_operation(change), 202, {"azure-asyncoperation": url, **POLL_SOON})


def _document(endpoint: ExternalEndpoint) -> dict[str, Any]:
    return {
        "name": endpoint.name,
        "location": LOCATION,
        "provisioningState": "Succeeded",
        "properties": {
            "privateLinkServiceId": endpoint.host,
            "privateLinkServiceConnectionName": f"{endpoint.name}-connection",
        },
        "privateLinkServiceConnectionState": {
            "status": "Approved",
            "description": "Approved",
            "actionsRequired": "None",
        },
    }


def _operation(change: ExternalEndpointChange) -> dict[str, Any]:
    return {
        "jobId": change.job_id,
        "privateEndpointName": change.endpoint.name,
        "operationType": "Delete" if change.deletes else "Create",
        "status": "Succeeded",
        "statusDetails": "Succeeded",
        "startTime": change.time_ms // 1000,
        "endTime": change.time_ms // 1000,
    }
