"""Issues the access token with which a seed writes objects that a policy assignment denies.

Only requests with this token are exempt, and no assignment changes. Partitions audit each exempted write.
"""

from __future__ import annotations

from collections.abc import Sequence

from hsm_pool.cloud.messages import ApiError, Response
from hsm_pool.cloud.resource_manager.provider import Access, ArmCall, ResourceType
from hsm_pool.cloud.tenant.principals import Principals
from hsm_pool.common.azure import azure_hosts
from hsm_pool.common.azure.azure_policy.pool_policy import EXEMPTION_ACTION


class Exemptions:
    def __init__(self, principals: Principals) -> None:
        self._principals = principals

    def types(self) -> Sequence[ResourceType]:
        return [ResourceType(EXEMPTION_ACTION, post=self._issue, access=Access.EVERYONE)]

    def _issue(self, call: ArmCall) -> Response:
        # The token bypasses every assignment until it expires. A role is therefore not enough: it can be
        # revoked, while a built-in owner's right to write every assignment cannot.
        caller = call.permissions.caller
        if not caller.is_owner:
            message = "Only the built-in owners, who may write every policy assignment, can be exempted."
            raise ApiError(403, "AuthorizationFailed", message)
        is_for_vaults = call.request.json().get("for_vaults") is True
        audience = f"https://{azure_hosts.VAULT_DOMAIN if is_for_vaults else azure_hosts.RESOURCE_MANAGER}/"
        principal = self._principals.named(caller.name)
        token = self._principals.access_token(principal, audience, policy_exempt=True)
        return Response(200, {"access_token": token.value})
