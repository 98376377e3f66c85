"""The resource type ``Microsoft.KeyVault/managedHSMs/keys``, which each Managed HSM's own pool serves.

The caller needs a management action here. The pool then requires a local role, and the setting
``AllowKeyManagementOperationsThroughARM``.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from hsm_pool.cloud.messages import Response
from hsm_pool.cloud.resource_manager import first_pool
from hsm_pool.cloud.resource_manager.provider import ArmCall, ResourceType
from hsm_pool.cloud.resource_manager.providers import hsm_documents
from hsm_pool.cloud.resource_manager.providers.managed_hsms import ManagedHsms
from hsm_pool.common.azure import azure_hosts

_TYPE: Final = f"{hsm_documents.TYPE}/keys"


class HsmKeys:
    """Forwards requests for keys to their Managed HSM, with the caller's token.

    ``ca_file`` has the CA that signs the pools' certificates for Azure's host names.
    """

    def __init__(self, hsms: ManagedHsms, ca_file: str) -> None:
        self._hsms = hsms
        self._ca_file = ca_file

    def types(self) -> Sequence[ResourceType]:
        return [ResourceType(name, forward=self._forward) for name in (_TYPE, f"{_TYPE}/versions")]

    def _forward(self, call: ArmCall) -> Response:
        verb = "read" if call.request.method in {"GET", "HEAD"} else "write"
        call.permissions.require(f"{call.id.type}/{verb}", call.id)
        hsm = call.id.root or call.id
        host = f"{hsm.name.lower()}.{azure_hosts.HSM_DOMAIN}"
        return first_pool.send(
            call.request, first_pool.LoopbackConnection(host, self._hsms.port(hsm), self._ca_file)
        )
