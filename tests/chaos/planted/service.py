"""A signing service on port 8080. Usage: service.py BUG, where BUG is "none" or a name that appears below."""

import json
import os
import queue
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import grpc
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, utils

from mhsm.crypto.v1 import crypto_pb2, crypto_pb2_grpc
from mhsm.keys.v1 import keys_pb2, keys_pb2_grpc

BUG = sys.argv[1]
DIGEST = bytes(32)
SIGN = crypto_pb2.SignRequest(name="keys/signer", algorithm="ES256", digests=[DIGEST])
TIMEOUT = {"no-deadline": None, "none": 10}.get(BUG, 2)  # the channel needs 5 s to notice a paused partition

data = Path(os.environ["MHSM_DATA_DIR"])
connection = json.loads((data / "connection.json").read_text())
settings = connection["grpc"]
files = ("pki/client-ca.crt", "clients/application.key", "clients/application.crt")
credentials = grpc.ssl_channel_credentials(*((data / name).read_bytes() for name in files))
options = {**settings["channel_options"], "grpc.service_config": json.dumps(settings["service_config"])}
options["grpc.enable_retries"] = int(BUG != "no-retries")
target = connection["partitions"][1]["endpoint"] if BUG == "pinned-address" else settings["target"]
channel = grpc.secure_channel(target, credentials, list(options.items()))
crypto = crypto_pb2_grpc.CryptoServiceStub(channel)
keys = keys_pb2_grpc.KeyServiceStub(channel)

slots = threading.Semaphore(6)
errors = []
public_keys = {}
messages = queue.Queue()
if BUG == "dead-stream":
    stream = crypto.StreamOperations(iter(messages.get, None))


def sign():
    if BUG == "dead-stream":
        messages.put(crypto_pb2.StreamOperationsRequest(sign=SIGN))
        return next(stream).sign
    if errors and BUG == "cached-error":
        raise errors[0]
    slots.acquire()
    try:
        response = crypto.Sign(SIGN, timeout=TIMEOUT)
    except grpc.RpcError as error:
        if error.code() is grpc.StatusCode.DEADLINE_EXCEEDED:
            errors.append(error)
        if BUG != "leaked-slot":
            slots.release()
        raise
    slots.release()
    return response


def verify(response):
    name = SIGN.name if BUG == "stale-public-key" else response.name
    if name not in public_keys:
        key = keys.GetKey(keys_pb2.GetKeyRequest(name=name), timeout=TIMEOUT).key
        public_keys[name] = serialization.load_der_public_key(key.public_key_der)
    (raw,) = response.signatures
    signature = utils.encode_dss_signature(int.from_bytes(raw[:32]), int.from_bytes(raw[32:]))
    public_keys[name].verify(signature, DIGEST, ec.ECDSA(utils.Prehashed(hashes.SHA256())))


class Handler(BaseHTTPRequestHandler):
    def do_GET(self):
        try:
            verify(sign())
        except Exception as error:  # noqa: BLE001 - any error fails the probe
            self.send_error(503, type(error).__name__)
        else:
            self.send_response(200)
            self.end_headers()


ThreadingHTTPServer(("127.0.0.1", 8080), Handler).serve_forever()
