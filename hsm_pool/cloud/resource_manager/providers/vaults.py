"""The resource type ``Microsoft.KeyVault/vaults`` and its children, which the first pool stores."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Final

from hsm_pool.cloud.documents import Document
from hsm_pool.cloud.messages import ApiError, Response
from hsm_pool.cloud.resource_manager.first_pool import FirstPool
from hsm_pool.cloud.resource_manager.provider import Access, ArmCall, ResourceType
from hsm_pool.common.azure import arm_json
from hsm_pool.common.azure.azure_subscription import ID_ONLY_PARAMETER

TYPE: Final = "Microsoft.KeyVault/vaults"
_OTHER_TYPES: Final = (
    *(f"{TYPE}/{child}" for child in ("accessPolicies", "secrets", "keys", "keys/versions")),
    "Microsoft.KeyVault/deletedVaults",
    "Microsoft.KeyVault/locations/deletedVaults",
    "Microsoft.KeyVault/locations/deletedVaults/purge",
)


def _release(call: ArmCall) -> None:
    call.engine.dispatch(call).result()


class Vaults:
    def __init__(self, first_pool: FirstPool) -> None:
        self._first_pool = first_pool

    def types(self) -> Sequence[ResourceType]:
        return [
            ResourceType(
                TYPE,
                self._find,
                self._list,
                forward=self._forward,
                release=_release,
                patched=self._patched,
                listed=True,
            ),
            ResourceType(
                "Microsoft.KeyVault/checkNameAvailability", forward=self._forward, access=Access.EVERYONE
            ),
            *(ResourceType(name, forward=self._forward) for name in _OTHER_TYPES),
        ]

    def _forward(self, call: ArmCall) -> Response:
        return self._first_pool.forward(call.request)

    def _find(self, call: ArmCall) -> Document | None:
        """Return a vault. A caller that may only manage something in it, such as a lock, gets just the id."""
        try:
            return self._first_pool.find(call.request)
        except ApiError as error:
            if error.code != "AuthorizationFailed":
                raise
        target = f"{call.request.target}&{ID_ONLY_PARAMETER}=true"
        return self._first_pool.find(replace(call.request, target=target))

    def _patched(self, call: ArmCall) -> Document | None:
        """Predict the pool's result. The pool applies the policies again to the vault that it stores."""
        stored = self._find(call.to(call.id))
        return stored and arm_json.merged(stored, call.request.json(), ignored=(None, ""))

    def _list(self, call: ArmCall) -> list[Document]:
        return self._first_pool.visible_items(call.request)
