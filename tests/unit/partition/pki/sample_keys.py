"""Test keys and certificates generated with OpenSSL, and a runner for external tools."""

from __future__ import annotations

import shutil
import subprocess
import time
from functools import cache
from pathlib import Path

import pytest
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa

from hsm_pool.partition.pki.certificates import PrivateKey

NOW_MS = int(time.time()) * 1000
YEAR_MS = 365 * 24 * 3600 * 1000


def key(kind: str = "EC", number: int = 0) -> PrivateKey:
    """Return a key, cached by its arguments."""
    return _key(kind, number)


@cache
def _key(kind: str, number: int) -> PrivateKey:
    if kind == "RSA":
        return rsa.generate_private_key(65537, 2048)
    curve = {"EC": ec.SECP256R1(), "P-384": ec.SECP384R1(), "P-521": ec.SECP521R1(), "P-256K": ec.SECP256K1()}
    return ec.generate_private_key(curve[kind])


def pkcs8(one: PrivateKey) -> bytes:
    return one.private_bytes(
        serialization.Encoding.DER, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )


def public_der(one: PrivateKey) -> bytes:
    return one.public_key().public_bytes(
        serialization.Encoding.DER, serialization.PublicFormat.SubjectPublicKeyInfo
    )


def run(*command: str | Path, stdin: bytes = b"") -> str:
    """Run a program, assert that it succeeds and return its output."""
    if shutil.which(str(command[0])) is None:
        pytest.skip(f"{command[0]} is not installed")
    done = subprocess.run(command, input=stdin, capture_output=True, check=False, timeout=120)
    assert done.returncode == 0, (command, done.stdout.decode(), done.stderr.decode())
    return done.stdout.decode()
