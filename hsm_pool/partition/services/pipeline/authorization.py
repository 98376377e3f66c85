"""Identifies callers by their SPIFFE-style names, and checks which methods each kind of caller may use.

Each kind of caller (client, peer partition, fabric controller, node agent) has its own listener and CA, so
its certificate fails the TLS handshake at the other listeners. Only clients have roles; no other kind of
identity can access data.
"""

from __future__ import annotations

from dataclasses import dataclass

from hsm_pool.errors import PermissionDenied, Unauthenticated
from hsm_pool.partition.services.pipeline.operations import OPERATIONS, Kind, Rule


@dataclass(frozen=True, slots=True)
class Caller:
    uri: str
    kind: Kind
    index: int | None = None
    """The caller's index if it is a partition or a node agent; otherwise None."""
    principals: tuple[str, ...] = ()
    """The principal ids that a client's roles may be assigned to: its own and its groups'."""
    expires_at: float | None = None
    """When the caller's token expires, in Unix seconds; None without a token."""
    groups_omitted: bool = False
    """Whether the token's issuer left the caller's groups out (group overage)."""
    audience: str = ""
    """The resource that the token was requested for. It is set only if the token issuer accepts any resource.
    """
    private_network: bool = False
    """Whether the caller's token was issued to a program on the private network."""
    trusted_service: bool = False
    """Whether the caller's token was issued to a simulated Azure service."""
    public_address: str = ""
    """The address that the network rules of vaults check in place of the connection's."""
    application_id: str = ""
    """The client id in the caller's token, for the audit log."""
    policy_exempt: bool = False
    """Whether the caller's token exempts its writes of objects from Azure Policy."""
    is_provisional: bool = False
    """Whether the caller's token is valid only while the administrator's certificate has its role."""


def identify(uris: list[str], pool_id: str) -> Caller:
    """Identify a caller from the URI SANs of its client certificate.

    Raises:
        Unauthenticated: There is not exactly one URI, or it is not an identity in this pool.
    """
    if len(uris) != 1:
        raise Unauthenticated("the client certificate must hold exactly one URI subject alternative name")
    prefix = f"spiffe://{pool_id}/"
    if not uris[0].startswith(prefix):
        raise Unauthenticated("the client certificate does not belong to this pool")
    path = uris[0].removeprefix(prefix)
    kind, _, name = path.partition("/")
    match kind, name:
        case "client", client if client:
            return Caller(uris[0], Kind.CLIENT, principals=(path,))
        case "fabric", "":
            return Caller(uris[0], Kind.FABRIC)
        case "partition" | "node", index if index.isascii() and index.isdigit() and len(index) <= 3:
            caller_kind = Kind.PARTITION if kind == "partition" else Kind.NODE_AGENT
            return Caller(uris[0], caller_kind, int(index))
    raise Unauthenticated("the client certificate's URI has an unknown identity type")


def authorize(caller: Caller, method: str) -> Rule:
    """Check that this kind of caller may call a method, and return the method's access rule.

    Raises:
        PermissionDenied: The method is unknown or not allowed for this kind of caller.
    """
    rule = OPERATIONS.get(method)
    if rule is None or caller.kind not in rule.callers:
        raise PermissionDenied("this identity may not call this method")
    return rule
