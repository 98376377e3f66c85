"""Applies a Managed HSM's network rules to the requests for its Azure host name.

Requests for any other host name reach the pool's own ports, which act as a private endpoint.
"""

from __future__ import annotations

from pathlib import Path

from hsm_pool.common.azure import azure_hosts, firewall_file, isolated_addresses
from hsm_pool.common.azure.firewall import Firewall
from hsm_pool.errors import PermissionDenied
from hsm_pool.partition.api.http.messages import HttpRequest
from hsm_pool.partition.api.rest.call import OWN_ROUTES
from hsm_pool.partition.services.pipeline.authorization import Caller


class DeniedByFirewall(PermissionDenied):
    """The Managed HSM's network rules do not admit the caller."""


class HsmFirewall:
    """Thread-safe. ``file`` is checked for every request, so a change applies as soon as it is written."""

    def __init__(self, file: Path) -> None:
        self._file = file
        self._cached: tuple[object, Firewall] = (None, Firewall())

    def denial(self, request: HttpRequest, caller: Caller) -> DeniedByFirewall | None:
        is_public_endpoint = (
            azure_hosts.data_plane_domain(request.headers.get("host", "")) == azure_hosts.HSM_DOMAIN
        )
        # Azure does not have the simulator's own routes, which also carry its logs and policy assignments.
        if not is_public_endpoint or request.target.startswith(OWN_ROUTES):
            return None
        rules = firewall_file.in_force(self._file, self._read)
        address = caller.public_address or isolated_addresses.visible(request.address)
        if rules.admits(
            address, private_network=caller.private_network, trusted_service=caller.trusted_service
        ):
            return None
        if caller.trusted_service:
            cause = "networkAcls.bypass is not AzureServices"
        elif caller.private_network:
            cause = "it has no approved private endpoint"
        elif rules.networks:
            cause = f"its IP rules do not allow the client address {address}"
        else:
            cause = f"it allows no public address, and the client address is {address}"
        return DeniedByFirewall(f"the Managed HSM's firewall denies the request: {cause}", address=address)

    def _read(self, path: Path) -> Firewall:
        status = path.stat()
        identity = status.st_ino, status.st_size, status.st_ctime_ns
        cached_identity, rules = self._cached
        if identity != cached_identity:
            rules = firewall_file.read(path)
            self._cached = identity, rules
        return rules
