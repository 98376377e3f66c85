"""Builds the REST responses for faults that a test has injected into the pool."""

from __future__ import annotations

from collections.abc import Mapping
from http import HTTPStatus

import orjson

from hsm_pool.partition.api.http.messages import RESET_CONNECTION, HttpRequest, HttpResponse, error_body
from hsm_pool.partition.api.rest.vault_errors import THROTTLED
from hsm_pool.partition.audit.record import Operation


def resource_of(request: HttpRequest, vault: str, names: Mapping[str, str]) -> str:
    """Return the path of the object that a request targets, so that injected faults can be matched to it."""
    path = f"{request.parts[0].lower().removeprefix('deleted')}/{names.get('name', '')}"
    return f"vaults/{vault}/{path}" if vault else path


def fault_response(record: Operation | None) -> HttpResponse | None:
    """Return the response for the fault that was injected into a request.

    Return None if there is no fault or it only adds latency; the real response is then sent.
    """
    if record is None or (fault := record.fault) is None:
        return None
    if fault.connection_reset:
        return RESET_CONNECTION
    if not fault.status:
        return None
    if fault.status == HTTPStatus.TOO_MANY_REQUESTS:
        body = error_body("Throttled", THROTTLED)
    else:
        phrase = HTTPStatus(fault.status).phrase
        body = error_body(phrase.replace(" ", ""), f"{phrase} (injected fault {fault.fault_id})")
    headers = {"x-ms-request-id": record.correlation_id}
    if fault.retry_after_seconds:
        headers["Retry-After"] = str(fault.retry_after_seconds)
    return HttpResponse(fault.status, headers, orjson.dumps(body))
