"""Runs a minimal external key manager on the same machine as a pool, and connects the pool to it.

    mhsm up --activate --external-key-manager localhost:8443
    python -m hsm_pool.tools.external_key_manager --port 8443 --directory external-keys

The key manager serves two keys, named ``aes`` and ``rsa``. They are stored in the ``--directory`` path.
"""

from __future__ import annotations

import argparse
import os
import signal
import sys
from contextlib import suppress
from pathlib import Path

from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import rsa

from hsm_pool.client import tokens
from hsm_pool.client.connection import (
    NoClient,
    NoConnection,
    default_data_directory,
    load_connection,
)
from hsm_pool.common.files.atomic_write import write_new_file
from hsm_pool.tools.external_key_manager.pool_side import NotConnected, PoolSide
from hsm_pool.tools.external_key_manager.server import ExternalKeyManager, Key


def load_keys(directory: Path) -> dict[str, Key]:
    """Load the keys from a directory, generating any that are missing."""
    directory.mkdir(mode=0o700, exist_ok=True)
    aes, private = directory / "aes.key", directory / "rsa.pem"
    if not aes.exists():
        write_new_file(aes, os.urandom(32))
    if not private.exists():
        generated = rsa.generate_private_key(65_537, 3072)
        pem = generated.private_bytes(
            serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
        )
        write_new_file(private, pem)
    key = serialization.load_pem_private_key(private.read_bytes(), None)
    assert isinstance(key, rsa.RSAPrivateKey)
    return {"aes": aes.read_bytes(), "rsa": key}


def main() -> int:
    parser = argparse.ArgumentParser(prog="python -m hsm_pool.tools.external_key_manager")
    parser.add_argument("--port", type=int, default=8443, help="port given to mhsm up --external-key-manager")
    parser.add_argument(
        "--directory", type=Path, default=Path("external-keys"), help="directory for the keys"
    )
    data = Path(os.environ.get("MHSM_DATA_DIR") or default_data_directory())
    parser.add_argument("--data-dir", type=Path, default=data, help="the pool's data directory")
    arguments = parser.parse_args()
    try:
        pool = PoolSide(load_connection(arguments.data_dir))
        keys = load_keys(arguments.directory)
        with ExternalKeyManager(keys, *pool.client_certificate(), port=arguments.port) as manager:
            pool.connect(manager)
            print(f"the pool is connected to {manager.host}; external key ids: {' '.join(keys)}", flush=True)
            with suppress(KeyboardInterrupt):
                signal.pause()
    except (NoConnection, NoClient, tokens.NoIssuer, NotConnected, OSError) as error:
        print(f"error: {error}", file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
