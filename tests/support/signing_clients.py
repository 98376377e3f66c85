"""A program that signs with each kind of client for each line of input, in the environment of ``mhsm env``.

It prints a JSON object with each client's error, or the time at which its token was issued.
"""

from __future__ import annotations

import base64
import json
import os
import sys
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import grpc
from azure.identity import EnvironmentCredential
from azure.keyvault.keys import KeyClient

from hsm_pool.client.connection import load_connection
from hsm_pool.client.pool import Pool
from hsm_pool.client.tokens import development_token
from mhsm.crypto.v1 import crypto_pb2, crypto_pb2_grpc

DIGEST = bytes(32)


def issued_at(sign):
    try:
        token = sign()
    except Exception as error:  # noqa: BLE001 - the test decides
        return repr(error)
    return json.loads(base64.urlsafe_b64decode(token.split(".")[1] + "=="))["iat"]


def main():
    connection = load_connection(Path(sys.argv[1]))
    keys = KeyClient(os.environ["AZURE_MANAGEDHSM_URL"], EnvironmentCredential())
    crypto = keys.get_cryptography_client("signer")

    def azure_sdk():
        sent = []
        crypto.sign("ES256", DIGEST, raw_response_hook=sent.append)
        return sent[-1].http_request.headers["Authorization"]

    class RecordingCredential(EnvironmentCredential):
        def get_token(self, *scopes, **options):
            self.newest = super().get_token(*scopes, **options)
            return self.newest

        def get_token_info(self, *scopes, **options):
            self.newest = super().get_token_info(*scopes, **options)
            return self.newest

    stub_credential = RecordingCredential()

    def authenticate(_context, callback):
        token = stub_credential.get_token("https://managedhsm.azure.net/.default").token
        callback([("authorization", f"Bearer {token}")], None)

    published = connection.grpc
    options = {**published["channel_options"], "grpc.service_config": json.dumps(published["service_config"])}
    tls = grpc.ssl_channel_credentials(Path(connection.client_ca_file).read_bytes())
    credentials = grpc.composite_channel_credentials(tls, grpc.metadata_call_credentials(authenticate))
    channel = grpc.secure_channel(published["token_target"], credentials, list(options.items()))

    def stock_stub():
        request = crypto_pb2.SignRequest(name="keys/signer", algorithm="ES256", digests=[DIGEST])
        crypto_pb2_grpc.CryptoServiceStub(channel).Sign(request, timeout=30)
        return stub_credential.newest.token

    recording = RecordingCredential()
    pool = Pool(connection, credential=recording, timeout_seconds=30)

    def our_client():
        pool.sign("keys/signer", "ES256", DIGEST)
        return recording.newest.token

    def mhsm_token():
        return development_token(connection, "development")["access_token"]

    clients = (azure_sdk, stock_stub, our_client, mhsm_token)
    with pool, channel, ThreadPoolExecutor(len(clients)) as executor:
        for _ in sys.stdin:
            results = zip(clients, executor.map(issued_at, clients), strict=True)
            print(json.dumps({client.__name__: result for client, result in results}), flush=True)


if __name__ == "__main__":
    main()
