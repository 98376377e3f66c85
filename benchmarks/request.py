"""An HTTP request, independent of the client that sends it."""

from __future__ import annotations

from dataclasses import dataclass, field

from hsm_pool.client.connection import ClientIdentity


@dataclass(frozen=True, slots=True)
class Request:
    """A POST, or a GET if there is no body. HTTPS requests need ``ca_file``."""

    url: str
    headers: tuple[str, ...] = field(repr=False)
    ca_file: str
    body: bytes | None = None
    is_grpc: bool = False
    client_identity: ClientIdentity | None = None
    other_urls: tuple[str, ...] = ()
    """The connections are divided equally among ``url`` and these."""
