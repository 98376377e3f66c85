"""Sends five requests with generated stubs. The argument is "none", or a bug that is named below."""

import json
import os
import queue
import sys
import time
import uuid
from pathlib import Path

import grpc

from mhsm.crypto.v1 import crypto_pb2, crypto_pb2_grpc
from mhsm.keys.v1 import keys_pb2, keys_pb2_grpc
from mhsm.secrets.v1 import secrets_pb2, secrets_pb2_grpc

BUG = sys.argv[1]
TIMEOUT = 3
ATTEMPTS = 3

data = Path(os.environ["MHSM_DATA_DIR"])
settings = json.loads((data / "connection.json").read_text())["grpc"]
if BUG in {"no-retry", "no-backoff"}:
    del settings["service_config"]["methodConfig"]
options = settings["channel_options"] | {"grpc.service_config": json.dumps(settings["service_config"])}
files = ("pki/client-ca.crt", "clients/application.key", "clients/application.crt")
credentials = grpc.ssl_channel_credentials(*((data / name).read_bytes() for name in files))
channel = grpc.secure_channel(settings["target"], credentials, list(options.items()))
grpc.channel_ready_future(channel).result(30)
keys = keys_pb2_grpc.KeyServiceStub(channel)
crypto = crypto_pb2_grpc.CryptoServiceStub(channel)
secrets = secrets_pb2_grpc.SecretServiceStub(channel)
errors = []


def call(method, request, attempts=ATTEMPTS):
    if errors and BUG == "cached-error":
        raise errors[0]
    attempts = {"no-retry": 1, "no-backoff": 30, "endless-retries": sys.maxsize}.get(BUG, attempts)
    for attempt in range(attempts):
        if "request_id" in request.DESCRIPTOR.fields_by_name and (not attempt or BUG == "new-request-id"):
            request.request_id = str(uuid.uuid4())
        has_no_deadline = BUG == "no-deadline" or (attempt and BUG == "retry-without-deadline")
        try:
            return method(request, timeout=None if has_no_deadline else TIMEOUT)
        except grpc.RpcError as error:
            if error.code() is grpc.StatusCode.NOT_FOUND or attempt == attempts - 1:
                raise
            errors.append(error)
        if BUG != "no-backoff":
            time.sleep(0.3)
    raise AssertionError


def sign_in_stream(request):
    messages = None
    for _ in range(ATTEMPTS):
        if messages is None or BUG != "stream-not-reopened":
            messages = queue.Queue()
            responses = crypto.StreamOperations(iter(messages.get, None), timeout=TIMEOUT)
        messages.put(crypto_pb2.StreamOperationsRequest(sign=request))
        try:
            response = next(responses)
            if not response.HasField("error") or BUG == "ignored-stream-error":
                return response.sign
        except grpc.RpcError:
            pass
        time.sleep(0.3)
    sys.exit("the stream failed")


def sign_request(name):
    return crypto_pb2.SignRequest(name=f"keys/{name}", algorithm="ES256", digests=[bytes(32)])


try:
    call(secrets.GetSecret, secrets_pb2.GetSecretRequest(name="vaults/kv1/secrets/password"))
except grpc.RpcError as error:
    if error.code() is not grpc.StatusCode.NOT_FOUND and BUG != "failed-read-is-missing":
        raise
    call(secrets.SetSecret, secrets_pb2.SetSecretRequest(name="vaults/kv1/secrets/password", value=b"new"))

call(keys.CreateKey, keys_pb2.CreateKeyRequest(key_id="new", key_type="KEY_TYPE_EC", curve="CURVE_P256"))
try:
    print(b"".join(call(crypto.Sign, sign_request("new")).signatures).hex())
except grpc.RpcError:
    if BUG != "swallowed-error":
        attempts = 1 if BUG == "clean-up-not-retried" else ATTEMPTS
        call(keys.DeleteKey, keys_pb2.DeleteKeyRequest(name="keys/new"), attempts)
        sys.exit("the self-test failed, and the new key was deleted")

print(b"".join(sign_in_stream(sign_request("signer")).signatures).hex())
call(secrets.DeleteSecret, secrets_pb2.DeleteSecretRequest(name="vaults/kv1/secrets/obsolete"))
