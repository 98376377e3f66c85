"""Registers the keys of a seed's token issuers in the simulated tenant."""

from __future__ import annotations

from collections.abc import Sequence
from urllib.parse import urlencode

from hsm_pool.client.connection import Connection
from hsm_pool.cloud.client import CloudClient
from hsm_pool.common.azure.azure_hosts import GRAPH
from hsm_pool.data_directory import development_client
from hsm_pool.seed.model import Action, Change, InvalidSeed, Issuer


def converge(connection: Connection, issuers: Sequence[Issuer]) -> list[Change]:
    """Replace the keys of each issuer whose registered keys differ from the seed's."""
    if not issuers:
        return []
    if connection.gateway is None:
        raise InvalidSeed(
            f"{issuers[0].where}: an issuer needs a pool on one machine with the development issuer"
        )
    client = CloudClient.of_principal(connection, development_client.NAME)
    return [Change(kind="issuer", name=issuer.url, action=_register(client, issuer)) for issuer in issuers]


def _register(client: CloudClient, issuer: Issuer) -> Action:
    target = f"/_mhsm/issuers?{urlencode({'issuer': issuer.url})}"
    stored = client.call("GET", target, host=GRAPH)["value"]
    if stored and tuple(stored[0]["keys"]) == issuer.keys:
        return "unchanged"
    client.call("PUT", target, {"keys": issuer.keys}, host=GRAPH)
    if stored:
        return "updated"
    return "created"
