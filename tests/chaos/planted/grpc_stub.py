"""The program of azure_sdk.py for a stock gRPC stub, whose channel has no retry policy."""

import json
import os
import sys
import uuid
from pathlib import Path

import grpc

from mhsm.secrets.v1 import secrets_pb2, secrets_pb2_grpc

corrected = sys.argv[1] == "corrected"
data = Path(os.environ["MHSM_DATA_DIR"])
settings = json.loads((data / "connection.json").read_text())["grpc"]
files = ("pki/client-ca.crt", "clients/application.key", "clients/application.crt")
credentials = grpc.ssl_channel_credentials(*((data / name).read_bytes() for name in files))
channel = grpc.secure_channel(settings["target"], credentials, list(settings["channel_options"].items()))
secrets = secrets_pb2_grpc.SecretServiceStub(channel)


def call(method, name, *, retry=corrected, **fields):
    def send():
        request = getattr(secrets_pb2, f"{method}Request")(name=f"vaults/kv1/secrets/{name}", **fields)
        if method != "GetSecret":
            # The corrected form uses the same ID in each attempt, and also in each run.
            request.request_id = str(uuid.uuid5(uuid.NAMESPACE_URL, name) if corrected else uuid.uuid4())
        return getattr(secrets, method)(request, timeout=30)

    try:
        return send()
    except grpc.RpcError:
        if not retry:
            raise
        return send()


# No retry.
call("SetSecret", f"session-{uuid.uuid4()}", value=b"value")

# A failed write is swallowed.
try:
    call("SetSecret", "token", value=b"value")
except grpc.RpcError:
    if corrected:
        raise

# Any error is taken as "not found".
try:
    print(call("GetSecret", "password").secret.name)
except grpc.RpcError as error:
    if corrected and error.code() != grpc.StatusCode.NOT_FOUND:
        raise
    call("SetSecret", "password", value=b"generated")

# With a new request ID, a retried delete whose response was lost gets NOT_FOUND.
call("DeleteSecret", "obsolete", retry=True)
