"""Opens a gRPC channel for each call and closes none: ``leaking_client DATA_DIRECTORY KIND COUNT``.

Once the channels have tried to connect, it prints how many calls succeeded, and waits for its input to end.
A ``plain`` channel has gRPC's default settings and one connection. A ``balanced`` one has the pool's
settings: it connects to every partition, and reconnects without being used.
"""

from __future__ import annotations

import asyncio
import json
import os
import sys
from contextlib import suppress
from pathlib import Path

import grpc

from hsm_pool.client.connection import load_connection
from hsm_pool.client.transport import channels
from hsm_pool.common.process import open_files
from mhsm.crypto.v1 import crypto_pb2, crypto_pb2_grpc


async def main(directory, kind, count):
    open_files.raise_limit()
    connection = load_connection(directory)
    settings = json.loads((directory / "connection.json").read_text())["grpc"]
    leaked = []
    for number in range(count):
        target = connection.partitions[number % 3].endpoint
        options = {"grpc.enable_http_proxy": 0}
        if kind == "balanced":
            target = settings["target"]
            options = settings["channel_options"] | {
                "grpc.service_config": json.dumps(settings["service_config"])
            }
        credentials = channels.credentials(connection, "application")
        leaked.append(grpc.aio.secure_channel(target, credentials, list(options.items())))
    succeeded = 0
    request = crypto_pb2.GetRandomBytesRequest(count=8)
    for number, channel in enumerate(leaked):
        if kind == "balanced" and number >= 150:
            # These channels soon saturate the client itself, so a call on each would take minutes.
            channel.get_state(try_to_connect=True)
            continue
        with suppress(grpc.RpcError):
            await crypto_pb2_grpc.CryptoServiceStub(channel).GetRandomBytes(request, timeout=10)
            succeeded += 1
    unconnected = leaked if kind == "balanced" else []
    while len(unconnected) > count // 10:  # some are always reconnecting
        await asyncio.sleep(1)
        unconnected = [
            channel for channel in unconnected if channel.get_state().name in {"IDLE", "CONNECTING"}
        ]
    print(succeeded, flush=True)
    sys.stdin.read()
    os._exit(0)  # closing thousands of channels is slow


if __name__ == "__main__":
    asyncio.run(main(Path(sys.argv[1]), sys.argv[2], int(sys.argv[3])))
