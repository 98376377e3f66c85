"""Renews the partitions' client-facing server certificates when a pool starts.

Renewal is needed because these certificates are short-lived (Apple systems reject long-lived ones), and
because certificates from older versions do not cover the vault host names.
"""

from __future__ import annotations

from collections.abc import Iterable
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Final

from cryptography import x509

from hsm_pool.common.files.atomic_write import write_atomically
from hsm_pool.data_directory.pool_files import node_directory
from hsm_pool.node.provisioning.pki import SHORT_VALIDITY, Authority

VAULT_HOSTS: Final = "*.vault.localhost"
_REMAINING_MIN: Final = timedelta(days=500)
"""A certificate with less validity left than this is renewed at startup. A pool can therefore run at least
this long without a restart.
"""


def renew(directory: Path, pool_id: str, nodes: Iterable[int], address: str = "") -> None:
    """Reissue the partitions' server certificates that are missing, invalid, expire soon or lack a name.

    The required names are the vault host names and ``address``.

    If the pool runs on three machines, nothing is reissued, because those machines do not have the CA key.
    """
    authority: Authority | None = None
    key = directory / "pki/client-ca.key"
    if not key.is_file():
        return
    for index in nodes:
        file = node_directory(directory, index) / "pki" / "client.crt"
        if not file.parent.is_dir() or _is_current(file, address):
            continue
        authority = authority or Authority.read(key.with_suffix(".crt"))
        uri = f"spiffe://{pool_id}/partition/{index}"
        certificate, private_key = authority.issue(
            uri,
            server=True,
            hosts=[VAULT_HOSTS, address] if address else [VAULT_HOSTS],
            validity=SHORT_VALIDITY,
        )
        # Write the key first: after a crash in between, the old certificate triggers another renewal.
        write_atomically(file.with_suffix(".key"), private_key)
        write_atomically(file, certificate)


def _is_current(file: Path, address: str) -> bool:
    try:
        certificate = x509.load_pem_x509_certificate(file.read_bytes())
    except (FileNotFoundError, ValueError):
        return False
    names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName)
    now = datetime.now(UTC)
    if certificate.not_valid_before_utc > now:  # the clock was ahead during an earlier start
        return False
    lasts = certificate.not_valid_after_utc - now > _REMAINING_MIN
    has_address = not address or address in map(str, names.value.get_values_for_type(x509.IPAddress))
    return lasts and has_address and VAULT_HOSTS in names.value.get_values_for_type(x509.DNSName)
