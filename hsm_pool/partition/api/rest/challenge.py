"""The WWW-Authenticate challenge that tells a client where to get a token (RFC 6750, Azure's form)."""

from __future__ import annotations

import re
from typing import Final

from hsm_pool.common.azure import azure_hosts
from hsm_pool.partition.api.rest.vault_hosts import vault_of
from hsm_pool.partition.tokens import audiences

HOST: Final = re.compile(r"([A-Za-z0-9.-]{1,253}|\[[0-9A-Fa-f:.]{2,45}\])(:\d{1,5})?", re.ASCII)
"""Valid Host header values. The header is validated because responses echo it."""


class Challenge:
    """Builds a partition's WWW-Authenticate challenges.

    Azure clients send their token only if the server's host name is a subdomain of the challenge's
    ``resource``. With an external token issuer such as Entra ID, the resource is fixed for each service.

    The pool's built-in issuer accepts any resource (``any_resource``). With that issuer, the challenge names
    the parent domain of the request's host as the resource. The client's subdomain check then passes, so
    users do not have to disable it. ``cloud_tenant_id`` is "" if the simulator does not serve Azure's host
    names.
    """

    def __init__(
        self, authority: str, audience: str, *, any_resource: bool, cloud_tenant_id: str = ""
    ) -> None:
        self._cloud_tenant_id = cloud_tenant_id
        self._authority, self._audience, self._any_resource = authority, audience, any_resource

    def __call__(self, host: str) -> str:
        if self._cloud_tenant_id and (domain := azure_hosts.data_plane_domain(host)):
            authority = f"https://{azure_hosts.LOGIN}/{self._cloud_tenant_id}"
            return f'Bearer authorization="{authority}", resource="https://{domain}"'
        domain = host.partition(".")[2]
        use_host_domain = self._any_resource and domain and HOST.fullmatch(host)
        service = audiences.service_for(vault_of(host))
        resource = f"https://{domain}" if use_host_domain else audiences.resource(self._audience, service)
        return f'Bearer authorization="{self._authority}", resource="{resource}"'
