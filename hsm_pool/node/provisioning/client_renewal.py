"""Renews the TLS client certificates that are stored in a pool's data directory.

A client is identified by the URI in its certificate, so it keeps its roles and PINs after a renewal. The
private key is reused, so only the certificate file is replaced, atomically. The pool does not have to be
running.
"""

from __future__ import annotations

import os
import stat
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Final

from cryptography import x509
from cryptography.hazmat.primitives import serialization

from hsm_pool.common.files.atomic_write import write_atomically
from hsm_pool.common.files.regular_files import read_own_file
from hsm_pool.data_directory.pool_files import pool_settings
from hsm_pool.node.provisioning.pki import SHORT_VALIDITY, Authority

_FILE_BYTES_MAX: Final = 64 * 1024
_GAIN_MIN: Final = timedelta(days=1)
"""A valid certificate is renewed only if that extends its validity by at least this much."""


class NotRenewable(Exception):
    """The certificate cannot be renewed; the message says why."""


@dataclass(frozen=True, slots=True)
class Renewal:
    """A renewed certificate that :func:`store` has not saved yet."""

    name: str
    file: Path
    expires: datetime
    new_pem: bytes | None
    """The new certificate; None if the current one is kept."""


def prepare(directory: Path, name: str) -> Renewal:
    """Issue a client's new certificate without storing it.

    Raises:
        NotRenewable: The CA's private key is not in the data directory, the CA has expired, or the
            certificate file does not belong to the named client.
        OSError: A file cannot be read.
    """
    file, ca_key = directory / "clients" / f"{name}.crt", directory / "pki" / "client-ca.key"
    if not ca_key.is_file():
        raise NotRenewable(
            f"the CA key {ca_key} is missing; if the pool runs on three machines, "
            "use the operator's directory as the data directory, because only that one has the CA key"
        )
    if not file.is_file():
        raise NotRenewable(f"the pool has no client {name}: {file} is missing")
    uri = f"spiffe://{pool_settings(directory)['pool_id']}/client/{name}"
    try:
        authority = Authority.read(ca_key.with_suffix(".crt"))
        old = x509.load_pem_x509_certificate(read_own_file(file, _FILE_BYTES_MAX))
        new = authority.renew(old, SHORT_VALIDITY)
        names = new.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except (ValueError, x509.ExtensionNotFound) as error:
        raise NotRenewable(f"{file} cannot be renewed: {error}") from None
    if names.get_values_for_type(x509.UniformResourceIdentifier) != [uri]:
        raise NotRenewable(f"{file} is not the certificate of client/{name}")
    has_started = old.not_valid_before_utc <= datetime.now(UTC)
    if has_started and new.not_valid_after_utc - old.not_valid_after_utc < _GAIN_MIN:
        return Renewal(name, file, old.not_valid_after_utc, None)
    return Renewal(name, file, new.not_valid_after_utc, new.public_bytes(serialization.Encoding.PEM))


def store(renewal: Renewal) -> None:
    """Write the renewed certificate to the client's certificate file, keeping the file's mode and owner."""
    if renewal.new_pem is None:
        return
    before = renewal.file.stat()
    write_atomically(renewal.file, renewal.new_pem, stat.S_IMODE(before.st_mode))
    if hasattr(os, "geteuid") and os.geteuid() == 0:
        os.chown(renewal.file, before.st_uid, before.st_gid, follow_symlinks=False)
