"""Environment variables that point Azure's SDKs at a pool and make them trust its CA."""

from __future__ import annotations

import os
import ssl
from pathlib import Path
from typing import Final

import certifi

from hsm_pool.client.azure import proxy_settings
from hsm_pool.client.azure.ca_bundles import Bundles
from hsm_pool.client.connection import Connection, RestConnection
from hsm_pool.common.files.atomic_write import write_atomically

AZ_DIRECTORY: Final = "azure"
"""Subdirectory of the data directory that holds az's configuration and tokens for this pool."""
VAULT_DOMAIN: Final = "vault.localhost"
"""Vault hosts are NAME.vault.localhost: clients expect such names, and they resolve without DNS."""
_AUTHORITIES: Final = "pki/all-authorities.crt"
_FILE_MODE: Final = 0o644


def vault_url(rest: RestConnection, vault: str) -> str:
    return f"https://{vault}.{VAULT_DOMAIN}:{rest.url.rpartition(':')[2]}"


def variables(connection: Connection, rest: RestConnection, vault: str = "") -> dict[str, str]:
    """Return the environment variables that point Azure SDKs at the Managed HSM, or at ``vault`` if given.

    If ``mhsm az-setup`` has been run, the variables for the Azure CLI are included too.
    """
    directory = Path(connection.data_directory)
    bundles = Bundles(directory / _AUTHORITIES, [Path(rest.ca_file)], os.environ)
    values = {
        "AZURE_KEYVAULT_URL": vault_url(rest, vault) if vault else rest.url,
        "AZURE_MANAGEDHSM_URL": rest.url,
        "AZURE_AUTHORITY_HOST": rest.authority,
        "AZURE_TENANT_ID": rest.tenant_id,
        "AZURE_CLIENT_ID": rest.client_id,
        "AZURE_CLIENT_SECRET": rest.client_secret,
        "REQUESTS_CA_BUNDLE": bundles.for_variable("REQUESTS_CA_BUNDLE"),
        "SSL_CERT_FILE": bundles.for_variable("SSL_CERT_FILE"),
        "NODE_EXTRA_CA_CERTS": rest.ca_file,
    }
    for name in ("NODE_EXTRA_CA_CERTS", "CURL_CA_BUNDLE"):  # curl prefers its variable to SSL_CERT_FILE
        if os.environ.get(name, "") not in {"", rest.ca_file}:
            values[name] = bundles.for_variable(name)
    if proxy_settings.https_variable(os.environ):  # that proxy must not receive the pool's requests
        values |= proxy_settings.no_proxy_with_loopback(os.environ)
    if (directory / AZ_DIRECTORY).is_dir():
        more = {"AZURE_CONFIG_DIR": str(directory / AZ_DIRECTORY), "AZURE_CORE_INSTANCE_DISCOVERY": "false"}
        values |= more
    return values


def write_authorities(file: Path, *pool_cas: Path) -> None:
    """Write a CA bundle with the system's CAs and the pool's.

    Programs use the bundle instead of the system's trust store. It includes the system's CAs so that they can
    still connect to other servers. If the system has no CA file, as on Windows, certifi's CAs are used.
    """
    paths = ssl.get_default_verify_paths()
    files = (Path(name) for name in (paths.cafile, paths.openssl_cafile) if name)
    content = (next(filter(Path.is_file, files), None) or Path(certifi.where())).read_bytes()
    # After "mhsm env", SSL_CERT_FILE names this bundle or another pool's, which may already have the CA.
    for certificate in map(Path.read_bytes, pool_cas):
        if certificate not in content:
            content += b"\n" + certificate
    if not file.is_file() or file.read_bytes() != content:
        write_atomically(file, content, _FILE_MODE, is_cache=True)
