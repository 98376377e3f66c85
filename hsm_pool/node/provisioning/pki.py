"""A pool's certificate authorities (one per kind of mTLS connection) and the certificates they issue.

Each certificate identifies its holder by exactly one SPIFFE-style URI. Most CA private keys are discarded
after provisioning. Those that belong to the customer are kept: the key of the CA for client connections, and
the keys of the CAs for Azure's host names.
"""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from ipaddress import IPv4Address, ip_network
from pathlib import Path

from cryptography import x509
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec, rsa
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from hsm_pool.common.keys.key_usage import key_usage
from hsm_pool.common.settings import is_address

POOL_VALIDITY = timedelta(days=36_525)
"""A century, because most certificates cannot be renewed: their CA's key is discarded."""
SHORT_VALIDITY = timedelta(days=825)
"""Lifetime of renewable certificates. Apple systems reject server certificates that last longer."""
_BACKDATED = timedelta(minutes=5)
_LONG_LIVED_BACKDATED = timedelta(days=3_653)
"""A certificate that cannot be renewed must stay valid after a clock that was ahead has been corrected."""


def private_key_pem(key: ec.EllipticCurvePrivateKey | rsa.RSAPrivateKey) -> bytes:
    """Return a private key as PKCS#8 PEM."""
    return key.private_bytes(
        serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
    )


class Authority:
    """A certificate authority (ECDSA P-256, path length 0).

    If ``domains`` is given, the CA has name constraints: it can issue certificates only for those DNS names
    and their subdomains, and not for IP addresses.
    """

    def __init__(
        self, common_name: str, validity: timedelta = POOL_VALIDITY, domains: Sequence[str] = ()
    ) -> None:
        self._key = ec.generate_private_key(ec.SECP256R1())
        name = _name(common_name)
        builder = (
            _builder(name, name, self._key.public_key(), validity)
            .add_extension(x509.BasicConstraints(ca=True, path_length=0), critical=True)
            .add_extension(key_usage(signs_certificates=True), critical=True)
            .add_extension(x509.SubjectKeyIdentifier.from_public_key(self._key.public_key()), critical=False)
        )
        if domains:
            addresses = [x509.IPAddress(ip_network(everything)) for everything in ("0.0.0.0/0", "::/0")]
            constraints = x509.NameConstraints(list(map(x509.DNSName, domains)), addresses)
            builder = builder.add_extension(constraints, critical=True)
        self._certificate = builder.sign(self._key, hashes.SHA256())

    @classmethod
    def load(cls, certificate_pem: bytes, key_pem: bytes) -> Authority:
        """Raise ValueError if the key is not an EC key or does not match the certificate."""
        authority = cls.__new__(cls)
        key = serialization.load_pem_private_key(key_pem, None)
        if not isinstance(key, ec.EllipticCurvePrivateKey):
            raise ValueError("the CA's key must be an EC key")
        authority._key, authority._certificate = key, x509.load_pem_x509_certificate(certificate_pem)
        if authority._certificate.public_key() != key.public_key():
            raise ValueError("the CA's key does not match its certificate")
        return authority

    @classmethod
    def read(cls, certificate_file: Path) -> Authority:
        """Load a CA from its certificate file, NAME.crt, and the private key file next to it, NAME.key."""
        key_file = certificate_file.with_suffix(".key")
        try:
            return cls.load(certificate_file.read_bytes(), key_file.read_bytes())
        except ValueError:
            raise ValueError(
                f"{key_file} is damaged or does not match {certificate_file.name}: restore both from a copy"
            ) from None

    @property
    def certificate_pem(self) -> bytes:
        return self._certificate.public_bytes(serialization.Encoding.PEM)

    @property
    def key_pem(self) -> bytes:
        return private_key_pem(self._key)

    def renew(self, certificate: x509.Certificate, validity: timedelta) -> x509.Certificate:
        """Reissue ``certificate`` with the same key, subject and extensions, valid from now.

        The old certificate may already have expired. The new certificate expires no later than the CA.

        Raises:
            ValueError: This CA did not issue the certificate, or the CA has expired.
        """
        try:
            certificate.verify_directly_issued_by(self._certificate)
        except (ValueError, TypeError, InvalidSignature):
            raise ValueError("the certificate was not issued by this pool's client CA") from None
        key = certificate.public_key()
        if not isinstance(key, ec.EllipticCurvePublicKey):
            raise ValueError("the certificate's key must be an EC key")
        ends = self._certificate.not_valid_after_utc
        if ends <= datetime.now(UTC):
            raise ValueError(f"the pool's client CA expired on {ends:%Y-%m-%d}")
        validity = min(validity, ends - datetime.now(UTC))
        builder = _builder(certificate.subject, self._certificate.subject, key, validity)
        for extension in certificate.extensions:
            builder = builder.add_extension(extension.value, extension.critical)
        return builder.sign(self._key, hashes.SHA256())

    def issue(
        self,
        uri: str,
        *,
        server: bool = False,
        hosts: Sequence[str] = (),
        client: bool = True,
        validity: timedelta = POOL_VALIDITY,
    ) -> tuple[bytes, bytes]:
        """Generate a private key and issue a certificate for it. Return (certificate PEM, key PEM).

        ``uri`` identifies the holder, and is the only URI subject alternative name. A ``server`` certificate
        is valid for localhost and 127.0.0.1, and also for the addresses and names in ``hosts``.
        """
        names: list[x509.GeneralName] = [x509.UniformResourceIdentifier(uri)]
        if server:
            names += [x509.DNSName("localhost"), x509.IPAddress(IPv4Address("127.0.0.1"))]
        names += [
            x509.IPAddress(IPv4Address(host)) if is_address(host) else x509.DNSName(host) for host in hosts
        ]
        usages = []
        if server:
            usages.append(ExtendedKeyUsageOID.SERVER_AUTH)
        if client:
            usages.append(ExtendedKeyUsageOID.CLIENT_AUTH)
        return self._issue(uri.rpartition("//")[2], names, usages, validity)

    def issue_for_hosts(self, hosts: Sequence[str], validity: timedelta) -> bytes:
        """Return a server certificate for only these DNS names, followed by its private key, as PEM."""
        names = list(map(x509.DNSName, hosts))
        return b"".join(self._issue(hosts[0], names, [ExtendedKeyUsageOID.SERVER_AUTH], validity))

    def issue_release_signer(self, hosts: Sequence[str], validity: timedelta) -> bytes:
        """Issue an RSA certificate that signs key releases for the DNS names in ``hosts``.

        Return PEM data that contains the certificate, its private key and the CA's certificate.
        """
        names = list(map(x509.DNSName, hosts))
        key = _generate_release_key()
        # Microsoft's clients verify it as a TLS server certificate.
        issued = self._issue(hosts[0], names, [ExtendedKeyUsageOID.SERVER_AUTH], validity, key)
        return b"".join([*issued, self.certificate_pem])

    def _issue(
        self,
        common_name: str,
        names: Sequence[x509.GeneralName],
        usages: Sequence[x509.ObjectIdentifier],
        validity: timedelta,
        rsa_key: rsa.RSAPrivateKey | None = None,
    ) -> tuple[bytes, bytes]:
        key = rsa_key or ec.generate_private_key(ec.SECP256R1())
        builder = _builder(_name(common_name), self._certificate.subject, key.public_key(), validity)
        if usages:
            builder = builder.add_extension(x509.ExtendedKeyUsage(usages), critical=False)
        certificate = (
            builder.add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
            .add_extension(key_usage(signs_certificates=False), critical=True)
            .add_extension(x509.SubjectAlternativeName(names), critical=False)
            .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
            .add_extension(
                x509.AuthorityKeyIdentifier.from_issuer_public_key(self._key.public_key()), critical=False
            )
            .sign(self._key, hashes.SHA256())
        )
        return certificate.public_bytes(serialization.Encoding.PEM), private_key_pem(key)


def _generate_release_key() -> rsa.RSAPrivateKey:
    return rsa.generate_private_key(65_537, 2048)


def _name(common_name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, common_name[-64:])])


def _builder(
    subject: x509.Name,
    issuer: x509.Name,
    key: ec.EllipticCurvePublicKey | rsa.RSAPublicKey,
    validity: timedelta,
) -> x509.CertificateBuilder:
    now = datetime.now(UTC)
    backdated = _BACKDATED
    if validity > SHORT_VALIDITY:
        backdated = _LONG_LIVED_BACKDATED
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .issuer_name(issuer)
        .public_key(key)
        .serial_number(x509.random_serial_number())
        .not_valid_before(now - backdated)
        .not_valid_after(now + validity)
    )
