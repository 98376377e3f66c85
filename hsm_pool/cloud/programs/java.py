"""Builds the options and the trust store that direct a JVM to the gateway."""

from __future__ import annotations

import re
import shlex
import ssl
import sys
import warnings
from collections.abc import Mapping, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Final

from hsm_pool.client.azure.ca_bundles import read_trust_file
from hsm_pool.cloud.routing.routes import may_cover_azure

TRUST_STORE: Final = "mhsm-truststore.p12"
_OPTION: Final = re.compile(r"""(?:"[^"]*+"|'[^']*+'|\S)++""")
_QUOTED: Final = re.compile(r"""'[^']*+'|"[^"]*+\"""")
_REPLACED: Final = ("-Dhttps.proxy", "-Dhttp.nonProxyHosts", "-Djavax.net.ssl.trustStore")
_PLAIN_HTTP: Final = ("-Dhttp.proxy", "-Dhttp.nonProxyHosts")
_KEY_STORE: Final = "-Djavax.net.ssl.keyStore="
_OVERRIDING_VARIABLES: Final = ("JDK_JAVA_OPTIONS", "_JAVA_OPTIONS")
"""The variables that take precedence over JAVA_TOOL_OPTIONS."""
_DIRECT_HOSTS: Final = ("localhost", "*.localhost", "127.*", "[::1]")
"""Azure's SDK applies https.proxyHost to the plain HTTP managed identity endpoint too."""
_JKS_MAGIC: Final = (b"\xfe\xed\xfe\xed", b"\xce\xce\xce\xce")
_JKS_CERTIFICATE: Final = re.compile(rb"\x00\x05X\.509(.{4})", re.DOTALL)
"""JKS and JCEKS files store each certificate unencrypted, after its type and its length."""


def java_variables(
    inherited: Mapping[str, str], proxy_host: str, proxy_port: int, trust_store: Path
) -> dict[str, str]:
    """Return the JVM's option variables, with any inherited proxy and trust store replaced."""
    path = shlex.quote(str(trust_store))
    given = _properties(inherited).get("http.nonProxyHosts", "").split("|")
    direct = dict.fromkeys(
        [*_DIRECT_HOSTS, *("".join(host.split()) for host in given if not may_cover_azure(host))]
    )
    options = [
        *_retained_options(inherited.get("JAVA_TOOL_OPTIONS", "")),
        f"-Dhttps.proxyHost={proxy_host}",
        f"-Dhttps.proxyPort={proxy_port}",
        f"-Dhttp.nonProxyHosts={'|'.join(direct)}",
        f"-Djavax.net.ssl.trustStore={path}",
        "-Djavax.net.ssl.trustStoreType=PKCS12",
    ]
    if not any(_KEY_STORE in option for option in options):
        # Microsoft's JCA provider reads its trusted CAs from the key store.
        options.append(_KEY_STORE + path)
    return {"JAVA_TOOL_OPTIONS": " ".join(options)} | {
        name: " ".join(_retained_options(inherited[name]))
        for name in _OVERRIDING_VARIABLES
        if name in inherited
    }


def guarded_variables(
    variables: Mapping[str, str], proxy_host: str, proxy_port: int, direct_hosts: Sequence[str]
) -> dict[str, str]:
    """Return the JVM's option variables with a proxy for plain HTTP, and without the user's direct hosts."""
    options = {
        name: [
            option for option in _OPTION.findall(value) if not option.lstrip("\"'").startswith(_PLAIN_HTTP)
        ]
        for name, value in variables.items()
        if name in {"JAVA_TOOL_OPTIONS", *_OVERRIDING_VARIABLES}
    }
    options.setdefault("JAVA_TOOL_OPTIONS", []).extend(
        [
            f"-Dhttp.proxyHost={proxy_host}",
            f"-Dhttp.proxyPort={proxy_port}",
            f"-Dhttp.nonProxyHosts={'|'.join([*_DIRECT_HOSTS, *direct_hosts])}",
        ]
    )
    return {name: " ".join(retained) for name, retained in options.items()}


def inherited_cas(inherited: Mapping[str, str]) -> bytes:
    """Return the certificates of the inherited trust store as PEM. Warn if it is invalid."""
    properties = _properties(inherited)
    path = Path(properties.get("javax.net.ssl.trustStore", ""))
    store = read_trust_file(path)
    if not store:
        return b""
    if store.startswith(_JKS_MAGIC):
        found = _JKS_CERTIFICATE.finditer(store)
        encoded = (store[entry.end() : entry.end() + int.from_bytes(entry[1])] for entry in found)
        return "".join(map(ssl.DER_cert_to_PEM_cert, encoded)).encode()
    from cryptography.hazmat.primitives.serialization import Encoding, pkcs12

    for password in (properties.get("javax.net.ssl.trustStorePassword", ""), ""):
        with suppress(ValueError), warnings.catch_warnings(action="ignore"):
            _, own, others = pkcs12.load_key_and_certificates(store, password.encode() or None)
            return b"".join(entry.public_bytes(Encoding.PEM) for entry in (own, *others) if entry)
    requirement = "it must be a JKS file, or a PKCS #12 file that javax.net.ssl.trustStorePassword opens"
    sys.stderr.write(f"mhsm: Java will not trust the CAs in {str(path)!r}: {requirement}\n")
    return b""


def _properties(inherited: Mapping[str, str]) -> dict[str, str]:
    """Return the system properties that the variables set. The last value of a repeated one applies."""
    properties = {}
    for variable in ("JAVA_TOOL_OPTIONS", *_OVERRIDING_VARIABLES):
        for option in _OPTION.findall(inherited.get(variable, "")):
            name, _, value = _QUOTED.sub(lambda quoted: quoted[0][1:-1], option).partition("=")
            properties[name.removeprefix("-D")] = value
    return properties


def _retained_options(value: str) -> list[str]:
    """Split a variable into options, and drop those that :func:`java_variables` sets."""
    return [
        option
        for option in _OPTION.findall(value)
        if not option.lstrip("\"'").startswith(_REPLACED)
        and not (option.startswith(_KEY_STORE) and option.rstrip("'").endswith(TRUST_STORE))
    ]


def java_trust_store(bundle: bytes) -> bytes:
    """Convert PEM certificates to a PKCS #12 trust store. It has no MAC, so any password opens it."""
    from asn1crypto.pkcs12 import Pfx
    from cryptography import x509
    from cryptography.hazmat.primitives.serialization import NoEncryption, pkcs12

    entries = []
    with warnings.catch_warnings(action="ignore"):  # some public CAs have malformed serial numbers
        for number, block in enumerate(bundle.split(b"-----END CERTIFICATE-----")):
            with suppress(ValueError):
                certificate = x509.load_pem_x509_certificate(block + b"-----END CERTIFICATE-----")
                entries.append(pkcs12.PKCS12Certificate(certificate, f"ca-{number}".encode()))
        store = Pfx.load(pkcs12.serialize_java_truststore(entries, NoEncryption()))
    return bytes(Pfx({"version": store["version"], "auth_safe": store["auth_safe"]}).dump())
