"""Adds a claim to the tokens that are issued to programs under ``mhsm run --network private``.

A vault with a private endpoint admits a token with that claim, whatever its network rules are.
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

from hsm_pool.cloud import private_network
from hsm_pool.cloud.messages import Response
from hsm_pool.common.atomic_write import write_atomically
from hsm_pool.common.settings import PRIVATE_NETWORK_CLAIM

_CREDENTIAL_BYTES: Final = 32
_ALGORITHMS: Final = ["ES256"]


class PrivateSignIn:
    """The token issuer's side of the private network. Thread-safe.

    Args:
        directory: The token issuer's directory, in which the credential is created.
        signing_key: The key that signs access tokens.
    """

    def __init__(self, directory: Path, signing_key: ECKey) -> None:
        file = directory / private_network.FILE_NAME
        if not file.is_file() or file.stat().st_size != _CREDENTIAL_BYTES:
            write_atomically(file, secrets.token_bytes(_CREDENTIAL_BYTES))
        self._preamble = private_network.preamble(file)
        self._signing_key = signing_key

    def read_preamble(self, connection: socket.socket) -> bool:
        """Consume the preamble of a new connection, and return whether it had one.

        Raises:
            OSError: The credential is wrong, or the connection failed.
        """
        if connection.recv(1, socket.MSG_PEEK) != private_network.MARK:
            return False
        received = b""
        while (missing := len(self._preamble) - len(received)) and (data := connection.recv(missing)):
            received += data
        if not hmac.compare_digest(received, self._preamble):
            raise PermissionError("the private network's credential is wrong")
        return True

    def with_claim(self, response: Response) -> Response:
        """Return a sign-in response whose access token, if it has one, carries the private network claim."""
        if not response.value or "access_token" not in response.value:
            return response
        token = jwt.decode(response.value["access_token"], self._signing_key, algorithms=_ALGORITHMS)
        claims = {**token.claims, PRIVATE_NETWORK_CLAIM: True}
        signed = jwt.encode(token.header, claims, self._signing_key, algorithms=_ALGORITHMS)
        return replace(response, value={**response.value, "access_token": signed})
