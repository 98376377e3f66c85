"""``mhsm up --export-ca``: the files with which programs outside the data directory trust the pool."""

from __future__ import annotations

import json
import os
from pathlib import Path
from typing import Final

from hsm_pool.cli.common.exit_codes import fail
from hsm_pool.client.connection import load_connection
from hsm_pool.common import effects
from hsm_pool.common.files.atomic_write import write_atomically
from hsm_pool.data_directory.cloud_settings import authority_files

_FILES: Final = ("mhsm-ca.crt", "mhsm-ca-bundle.crt", "mhsm-truststore.p12", "mhsm-grpc.json")
_PUBLIC_MODE: Final = 0o644


def check_directory(target: Path) -> None:
    """Exit if this user cannot create the directory of --export-ca, or write to it."""
    existing = next(path for path in (target, *target.absolute().parents) if os.path.lexists(path))
    if not (existing.is_dir() and os.access(existing, os.W_OK | os.X_OK)):
        fail(
            f"--export-ca: user {os.geteuid()} cannot write to {target}",
            "make the directory writable for that user, or choose another",
        )
    for name in _FILES:
        if (target / name).is_dir():  # such as Docker creates for the bind mount of a missing file
            fail(f"--export-ca: {target / name} is a directory", "remove it, or export elsewhere")


def export(directory: Path, target: Path) -> None:
    """Export a running pool's CA certificates and channel settings to ``target``.

    mhsm-ca.crt has only the pool's CAs. mhsm-ca-bundle.crt has the pool's and the system's CAs.
    mhsm-truststore.p12 is that bundle in the form of a Java trust store. mhsm-grpc.json has the settings
    for --grpc-port.
    """
    from hsm_pool.client.azure.azure_environment import write_authorities
    from hsm_pool.cloud.programs.java import java_trust_store

    connection = load_connection(directory)
    own = [Path(connection.client_ca_file)]
    if connection.gateway:
        own += authority_files(connection.gateway.ca_file)
    alone, bundle, trust_store, channel_file = (target / name for name in _FILES)
    effects.record_change()
    target.mkdir(parents=True, exist_ok=True)
    write_atomically(alone, b"".join(map(Path.read_bytes, own)))
    write_authorities(bundle, *own)
    write_atomically(trust_store, java_trust_store(bundle.read_bytes()))
    for file in (alone, bundle, trust_store):
        file.chmod(_PUBLIC_MODE)  # the programs run as other users
    if settings := (connection.grpc or {}).get("single_port"):
        write_atomically(channel_file, json.dumps(settings, indent=2).encode() + b"\n")
        channel_file.chmod(_PUBLIC_MODE)
    else:
        channel_file.unlink(missing_ok=True)
