"""Creates TLS server certificates for Azure's host names, and the local CAs that sign them.

The simulator presents these certificates to clients that connect to it under an Azure host name.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from datetime import UTC, datetime
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding

from hsm_pool.cloud.resource_manager.fields import DEFAULT_LOCATION
from hsm_pool.common.azure import azure_hosts, cloud_identity
from hsm_pool.common.files.atomic_write import write_atomically
from hsm_pool.data_directory.cloud_settings import (
    API_CERTIFICATE,
    BLOB_CA_CERTIFICATE,
    BLOB_CERTIFICATE,
    BLOB_DOMAIN,
    CA_CERTIFICATE,
    PROBE_CA_CERTIFICATE,
    PROBE_CERTIFICATE,
    PROBE_DOMAINS,
)
from hsm_pool.data_directory.issuer_files import SIGNING_KEY, load_or_create_key, tenant_id_of
from hsm_pool.limits import PARTITIONS
from hsm_pool.node.provisioning.pki import POOL_VALIDITY, SHORT_VALIDITY, Authority


def issue_for_first_pool(directory: Path, hsm_name: str) -> None:
    """Issue new TLS server certificates for Azure's host names, first creating their CAs if they are missing.

    ``directory`` is the data directory of the pool that ``mhsm up`` starts. That pool must not be running.
    """
    for ca_file, purpose, domains, file in (
        (BLOB_CA_CERTIFICATE, "local storage", (BLOB_DOMAIN,), BLOB_CERTIFICATE),
        (PROBE_CA_CERTIFICATE, "local storage services", PROBE_DOMAINS, PROBE_CERTIFICATE),
    ):
        storage = _authority(directory, ca_file, purpose, domains)
        certificate = storage.issue_for_hosts([f"*.{domain}" for domain in domains], SHORT_VALIDITY)
        write_atomically(directory / "token-issuer" / file, certificate)
    authority = _authority(directory, CA_CERTIFICATE, "local cloud", azure_hosts.DOMAINS)
    certificate = authority.issue_for_hosts(azure_hosts.API_HOSTS, SHORT_VALIDITY)
    write_atomically(directory / "token-issuer" / API_CERTIFICATE, certificate)
    wildcards = [f"*.{domain}" for domain in azure_hosts.DATA_PLANE_DOMAINS]
    _issue_for_partitions(directory, directory, hsm_name, DEFAULT_LOCATION, wildcards)


def issue_for_hosted_pool(
    first_pool: Path, directory: Path, hsm_name: str, location: str, *, any_name: bool = False
) -> None:
    """Issue TLS server certificates for a pool that was created through the simulated Resource Manager.

    The certificates are valid only for the Azure host name of that Managed HSM, or with ``any_name`` for
    that of every Managed HSM, like the first pool's. The pool must not be running.
    """
    label = hsm_name.lower()
    if any_name:
        label = "*"
    _issue_for_partitions(first_pool, directory, hsm_name, location, [f"{label}.{azure_hosts.HSM_DOMAIN}"])


def _authority(directory: Path, path: str, purpose: str, domains: Sequence[str]) -> Authority:
    certificate = directory / path
    key = certificate.with_suffix(".key")
    if not (certificate.is_file() and key.is_file()):
        new = Authority(f"pool {tenant_id_of(directory)[:8]} {purpose}", domains=domains)
        certificate.unlink(missing_ok=True)  # a crash must not leave a mismatched pair
        write_atomically(key, new.key_pem)
        write_atomically(certificate, new.certificate_pem, 0o644)
    stored = x509.load_pem_x509_certificate(certificate.read_bytes())
    if stored.not_valid_before_utc > datetime.now(UTC):  # the clock was ahead when the CA was created
        renewed = Authority.read(certificate).renew(stored, POOL_VALIDITY)
        write_atomically(certificate, renewed.public_bytes(Encoding.PEM), 0o644)
    return Authority.read(certificate)


def _issue_for_partitions(
    first_pool: Path, directory: Path, hsm_name: str, location: str, hosts: Sequence[str]
) -> None:
    authority = Authority.read(first_pool / CA_CERTIFICATE)
    signing_key = load_or_create_key(first_pool / "token-issuer" / SIGNING_KEY)
    identity = {
        "tenant_id": tenant_id_of(first_pool),
        "hsm_name": hsm_name,
        "location": location,
        "keys": [signing_key.as_dict(private=False)],
    }
    release_signer = authority.issue_release_signer(hosts, SHORT_VALIDITY)  # one, because RSA keys are slow
    for index in range(PARTITIONS):
        pki = directory / "nodes" / str(index) / "pki"
        if pki.is_dir():  # the other partitions serve without a node that has lost its files
            certificate = authority.issue_for_hosts(hosts, SHORT_VALIDITY)
            write_atomically(pki / cloud_identity.CERTIFICATE_FILE, certificate)
            write_atomically(pki / cloud_identity.RELEASE_SIGNER_FILE, release_signer)
            write_atomically(pki / cloud_identity.SETTINGS_FILE, json.dumps(identity).encode())
