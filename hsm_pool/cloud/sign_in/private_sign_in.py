"""Adds a claim to the tokens that are issued to programs under ``mhsm run --network``.

A vault with a private endpoint admits a token with the private network's claim, whatever its network rules
are. A token with a public address is checked against those rules in place of the connection's address.
"""

from __future__ import annotations

import hmac
import secrets
import socket
from dataclasses import replace
from pathlib import Path
from typing import Final

from joserfc import jwt
from joserfc.jwk import ECKey

from hsm_pool.cloud.messages import Response
from hsm_pool.cloud.routing import private_network
from hsm_pool.common.files.atomic_write import write_atomically
from hsm_pool.common.settings import PRIVATE_NETWORK_CLAIM, PUBLIC_ADDRESS_CLAIM

_CREDENTIAL_BYTES: Final = 32
_ALGORITHMS: Final = ["ES256"]


class PrivateSignIn:
    """The cloud process's side of the private network. Thread-safe.

    The credential is created in ``directory``.
    """

    def __init__(self, directory: Path, signing_key: ECKey) -> None:
        file = directory / private_network.FILE_NAME
        if not file.is_file() or file.stat().st_size != _CREDENTIAL_BYTES:
            write_atomically(file, secrets.token_bytes(_CREDENTIAL_BYTES))
        self._credential = file.read_bytes()
        self._signing_key = signing_key

    def read_preamble(self, connection: socket.socket) -> dict[str, str | bool]:
        """Consume the preamble of a new connection, if it has one, and return the claims that it proves.

        Raises:
            OSError: The credential is wrong, or the connection failed.
        """
        if connection.recv(1, socket.MSG_PEEK) not in {private_network.MARK, private_network.PUBLIC_MARK}:
            return {}
        mark = connection.recv(1)
        if not hmac.compare_digest(_receive(connection, _CREDENTIAL_BYTES), self._credential):
            raise PermissionError("the private network's credential is wrong")
        if mark == private_network.PUBLIC_MARK:
            return {PUBLIC_ADDRESS_CLAIM: socket.inet_ntoa(_receive(connection, 4))}
        return {PRIVATE_NETWORK_CLAIM: True}

    def with_claims(self, response: Response, claims: dict[str, str | bool]) -> Response:
        """Return a sign-in response whose access token, if it has one, carries the claims."""
        if not response.value or "access_token" not in response.value:
            return response
        token = jwt.decode(response.value["access_token"], self._signing_key, algorithms=_ALGORITHMS)
        signed = jwt.encode(token.header, token.claims | claims, self._signing_key, algorithms=_ALGORITHMS)
        return replace(response, value={**response.value, "access_token": signed})


def _receive(connection: socket.socket, size: int) -> bytes:
    """Return ``size`` bytes, or fewer if the connection ends."""
    received = b""
    while len(received) < size and (data := connection.recv(size - len(received))):
        received += data
    return received
