"""Writes CA bundles that add a pool's CAs to those that a program already trusts."""

from __future__ import annotations

import hashlib
import os
import re
import ssl
from collections.abc import Iterable, Mapping
from contextlib import suppress
from functools import cache
from pathlib import Path
from typing import Final

import certifi

from hsm_pool.common.files.atomic_write import write_atomically

VARIABLES: Final = ("SSL_CERT_FILE", "REQUESTS_CA_BUNDLE", "CURL_CA_BUNDLE", "NODE_EXTRA_CA_CERTS")
_CERTIFICATE: Final = re.compile(
    rb"-----BEGIN ((?:TRUSTED |X509 )?CERTIFICATE)-----([A-Za-z0-9+/=\s]++)-----END \1-----"
)
_HASHED_NAME: Final = re.compile(r"[0-9a-f]{8}\.[0-9]+")
"""The files that OpenSSL reads in a directory of CAs."""
_BUNDLES_MAX: Final = 256
_FILE_MODE: Final = 0o644


class Bundles:
    """Writes the bundles for a program that has the variables ``inherited``.

    ``default_file`` gets the system's CAs and ``pool_cas``. Any other set of CAs gets a sibling file that is
    named after its hash, so that concurrent programs do not change each other's trust.
    """

    def __init__(self, default_file: Path, pool_cas: Iterable[Path], inherited: Mapping[str, str]) -> None:
        self._default_file = default_file
        self._inherited = inherited
        self._read = cache(_read_certificates)
        self._pool = _certificates_in(b"".join(map(Path.read_bytes, pool_cas)))
        system = self._read(ssl.get_default_verify_paths().openssl_cafile) or self._read(certifi.where())
        self._default = system | self._pool
        # Some clients ignore SSL_CERT_DIR once another variable names a file.
        directories = inherited.get("SSL_CERT_DIR", "").split(os.pathsep)
        self._openssl = self._pool.union(
            self._named_by("SSL_CERT_FILE") or system, *map(self._read, directories)
        )
        self._write_if_changed(default_file, self._default)

    def for_variable(self, name: str) -> str:
        """Return the new value for one of :data:`VARIABLES`."""
        own = self._named_by(name)
        if name == "REQUESTS_CA_BUNDLE":  # requests falls back to these, and ignores SSL_CERT_FILE
            own = own or self._named_by("CURL_CA_BUNDLE") or self._default
        return str(self._write(own))

    def for_certificates(self, pem: bytes) -> Path:
        """Return the bundle for a client that trusts ``pem``, or the system's CAs if that is empty."""
        return self._write(_certificates_in(pem) or self._default)

    def _named_by(self, variable: str) -> frozenset[bytes]:
        return self._read(self._inherited.get(variable, ""))

    def _write(self, own: frozenset[bytes]) -> Path:
        certificates = self._openssl | own
        if certificates == self._default:
            return self._default_file
        digest = hashlib.sha256(b"".join(sorted(certificates))).hexdigest()[:32]
        file = self._default_file.with_name(f"{digest}-{self._default_file.name}")
        if not file.exists():
            self._remove_oldest()
        self._write_if_changed(file, certificates)
        return file

    def _write_if_changed(self, file: Path, certificates: frozenset[bytes]) -> None:
        # The pool's CA comes first, because keytool imports only the first certificate of a file.
        content = b"".join([*sorted(self._pool), *sorted(certificates - self._pool)])
        if read_trust_file(file) != content:
            write_atomically(file, content, _FILE_MODE, is_cache=True)

    def _remove_oldest(self) -> None:
        """Make room for one bundle. A Java trust store has its bundle's hash, and is removed with it."""
        directory = self._default_file.parent
        with suppress(FileNotFoundError):  # a concurrent command is removing them
            bundles = directory.glob(f"{'?' * 32}-{self._default_file.name}")
            for bundle in sorted(bundles, key=os.path.getmtime, reverse=True)[_BUNDLES_MAX - 1 :]:
                for file in directory.glob(bundle.name.replace(self._default_file.name, "*")):
                    file.unlink()


def _certificates_in(pem: bytes) -> frozenset[bytes]:
    """Return the certificate blocks with normalized line ends. A PEM file can also have a private key."""
    return frozenset(
        b"-----BEGIN %s-----\n%s\n-----END %s-----\n" % (label, b"\n".join(body.split()), label)
        for label, body in _CERTIFICATE.findall(pem)
    )


def read_trust_file(path: Path) -> bytes:
    """Return a file's content, or nothing if a program could not load CAs from it either."""
    with suppress(OSError):
        if path.is_file():  # opening a pipe would block
            return path.read_bytes()
    return b""


def _read_certificates(name: str) -> frozenset[bytes]:
    if not name:
        return frozenset()
    files = [Path(name)]
    with suppress(OSError):  # it is not a directory
        files = [file for file in Path(name).iterdir() if _HASHED_NAME.fullmatch(file.name)]
    return _certificates_in(b"".join(map(read_trust_file, files)))
