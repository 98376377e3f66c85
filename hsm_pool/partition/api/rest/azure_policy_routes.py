"""The HTTP route that ``hsm_pool.common.azure.azure_policy.pool_policy`` describes."""

from __future__ import annotations

from hsm_pool.common.azure.azure_policy import pool_policy
from hsm_pool.partition.api.rest.call import Response, RestCall, Route
from hsm_pool.partition.services.admin.azure_policy import AzurePolicy


def azure_policy_route(service: AzurePolicy) -> Route:
    def put(request: RestCall) -> Response:
        service.set(request.call, request.http.body)
        return Response({})

    return Route("PUT", pool_policy.PATH, "/mhsm.resources.v1.ResourceManager/SetAzurePolicy", put)
