"""PKCS #11 PINs. A PIN identifies one pool client, and is stored in a file beside that client's key."""

from __future__ import annotations

import base64
import secrets
from pathlib import Path
from typing import Final

from hsm_pool.common.files.atomic_write import write_new_file
from hsm_pool.common.secret import SecretBytes

_RANDOM_BYTES: Final = 10
"""Random bytes in a PIN; enough to make guessing infeasible without a lockout."""
LENGTH_MAX: Final = 64
DEVELOPMENT_CLIENT: Final = "application"
_SUFFIX: Final = ".pin"


def ensure(directory: Path, client: str) -> SecretBytes:
    """Return a client's PIN. If it has none, generate and store one."""
    if pin := pin_of(directory, client):
        return pin
    pin = SecretBytes(base64.b32encode(secrets.token_bytes(_RANDOM_BYTES)).lower())
    try:
        write_new_file(path_of(directory, client), pin.reveal())
    except FileExistsError:
        if concurrent := pin_of(directory, client):
            return concurrent
        raise
    return pin


def path_of(directory: Path, client: str) -> Path:
    return directory / "clients" / f"{client}{_SUFFIX}"


def development_pin(directory: Path) -> SecretBytes:
    """Return the PIN of the client ``application``, and create it if necessary."""
    return ensure(directory, DEVELOPMENT_CLIENT)


def pin_of(directory: Path, client: str) -> SecretBytes | None:
    """Return a client's PIN, or None if it has none."""
    try:
        return SecretBytes(path_of(directory, client).read_bytes().strip()) or None
    except OSError:
        return None


def client_of(directory: Path, pin: SecretBytes) -> str | None:
    """Return the name of the client with this PIN, or None."""
    client = None
    for file in (directory / "clients").glob(f"*{_SUFFIX}"):
        known = pin_of(directory, file.stem)
        if known and known.equals(pin):
            client = file.stem
    return client
