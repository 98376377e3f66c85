"""Damages files as a crash does, and runs the part of a start that needs no process."""

from __future__ import annotations

import os
from pathlib import Path
from unittest import mock

from hsm_pool.cli.pool.up import damaged_files
from hsm_pool.data_directory import development_client, node_settings
from hsm_pool.node.cloud import local_cloud
from hsm_pool.node.files import inventory, repair
from hsm_pool.node.provisioning import ports
from hsm_pool.pkcs11 import pins

WAYS = ("empty", "truncated", "missing")
UNREADABLE_WAYS = ("pipe", "huge", "nested")
"""These would block, exhaust or crash a plain JSON reader."""


def damage(file: Path, way: str) -> None:
    if way == "missing":
        file.unlink()
    elif way == "empty":
        os.truncate(file, 0)
    elif way == "pipe":
        file.unlink()
        os.mkfifo(file)
    elif way == "huge":
        os.truncate(file, 8 * 2**30)  # sparse
    elif way == "nested":
        file.write_text('{"a":' * 30_000 + "1" + "}" * 30_000)
    else:
        os.truncate(file, len(file.read_bytes().rstrip(b"\0")) // 2)


def start_without_processes(directory: Path, *accepted: str) -> local_cloud.LocalCloud:
    damaged_files.check_before_start(directory, list(map(Path, accepted))).accept(directory)
    repair.before_start(directory)
    development_client.client_secret(directory / "token-issuer")
    pins.development_pin(directory)
    ports.reserve_stored(directory)
    partition = node_settings.partition(directory, 0)
    with mock.patch.object(local_cloud, "_listen"):
        cloud = local_cloud.LocalCloud(directory, partition)
    inventory.record(directory)
    return cloud
