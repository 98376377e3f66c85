"""Makes partitions on a firmware image read their token issuer's key set again.

An image of release 1.9 or earlier caches the key set for five minutes, unless a token names an unknown key.
So this short-lived process sends such a token, which is unsigned, to each listener of those partitions.
"""

from __future__ import annotations

import http.client
import json
import secrets
import sys
import time
from contextlib import closing
from pathlib import Path

import grpc

from hsm_pool import limits
from hsm_pool.common.network import trusted_cas
from mhsm.keys.v1 import keys_pb2, keys_pb2_grpc
from security_domain.encoding import encode

_REQUESTS = 2
"""A partition ignores the first one if it has read the key set very recently."""


def _authorization() -> str:
    header = json.dumps({"alg": "ES256", "kid": secrets.token_hex(16)}).encode()
    return "Bearer " + ".".join(map(encode, (header, b"{}", bytes(64))))


def _send_rest(endpoint: str, ca_file: str) -> bool:
    context = trusted_cas.client_context(ca_file)
    connection = http.client.HTTPSConnection(
        endpoint, timeout=limits.TOKEN_KEYS_FETCH_SECONDS, context=context
    )
    try:
        with closing(connection):
            connection.request("GET", "/keys", headers={"Authorization": _authorization()})
            return connection.getresponse().status == http.HTTPStatus.UNAUTHORIZED
    except (OSError, http.client.HTTPException):
        return False


def _send_grpc(endpoint: str, ca_file: str) -> bool:
    with grpc.secure_channel(endpoint, grpc.ssl_channel_credentials(Path(ca_file).read_bytes())) as channel:
        call = keys_pb2_grpc.KeyServiceStub(channel).GetKey
        try:
            call(
                keys_pb2.GetKeyRequest(),
                limits.TOKEN_KEYS_FETCH_SECONDS,
                (("authorization", _authorization()),),
            )
        except grpc.RpcError as error:
            return error.code() is grpc.StatusCode.UNAUTHENTICATED
    return False


def main(ca_file: str, *urls: str) -> None:
    """``urls`` start with https:// for REST, or grpc://. A listener is retried while its cache can last."""
    remaining = dict.fromkeys(urls, _REQUESTS)
    for _ in range(int(limits.TOKEN_KEYS_RENEWAL_SECONDS / limits.TOKEN_KEYS_PAUSE_SECONDS)):
        for url in filter(remaining.get, urls):
            scheme, _, endpoint = url.partition("://")
            remaining[url] -= (_send_rest if scheme == "https" else _send_grpc)(endpoint, ca_file)
        if not any(remaining.values()):
            return
        time.sleep(limits.TOKEN_KEYS_PAUSE_SECONDS)


if __name__ == "__main__":
    main(*sys.argv[1:])
