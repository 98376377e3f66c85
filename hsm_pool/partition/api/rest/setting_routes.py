"""REST routes for the Managed HSM's settings. Source: Azure Key Vault REST API, Settings."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any, Final

from hsm_pool.errors import InvalidField
from hsm_pool.partition.api.rest.call import Response, RestCall, Route
from hsm_pool.partition.services.admin.pool_settings import Setting
from hsm_pool.partition.services.registry import Services

_SERVICE: Final = "/mhsm.settings.v1.SettingsService/"
_VALUES: Final = {"true": True, "false": False}


class SettingRoutes:
    def __init__(self, services: Services) -> None:
        self._settings = services.settings

    def routes(self) -> Sequence[Route]:
        return (
            Route("GET", "/settings", _SERVICE + "ListSettings", self._list),
            Route("GET", "/settings/<setting>", _SERVICE + "GetSetting", self._get),
            Route("PATCH", "/settings/<setting>", _SERVICE + "UpdateSetting", self._update),
        )

    def _list(self, request: RestCall) -> Response:
        return Response({"settings": [_document(found) for found in self._settings.all(request.call)]})

    def _get(self, request: RestCall) -> Response:
        return Response(_document(self._settings.get(request.call, request.names["setting"])))

    def _update(self, request: RestCall) -> Response:
        value = _VALUES.get(request.fields().string("value").lower())
        if value is None:
            raise InvalidField("value must be the string 'true' or 'false'", field="value")
        return Response(_document(self._settings.update(request.call, request.names["setting"], value=value)))


def _document(setting: Setting) -> dict[str, Any]:
    return {"name": setting.name, "type": "boolean", "value": str(setting.value).lower()}
