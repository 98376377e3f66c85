"""G8: limits on the size, the algorithms and the password protection of key and certificate files."""

from __future__ import annotations

import pytest
from asn1crypto import cms
from cryptography.hazmat.primitives.asymmetric import dsa, ec, ed25519, rsa
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, PublicFormat

from security_domain import certificates, key_derivation, key_files, officers, rc2
from security_domain.azure import transfer_key
from security_domain.errors import InvalidFile, InvalidOfficers, UnreadableFile, WrongPassword
from tests.unit.partition.pki import crafted
from tests.unit.security_domain.helpers import self_signed


@pytest.fixture(scope="module")
def key():
    return ec.generate_private_key(ec.SECP256R1())


@pytest.fixture(scope="module")
def certificate(key):
    return self_signed(key, "officer")


@pytest.fixture(scope="module")
def dsa_key():
    return dsa.generate_private_key(1024)


def key_file(key, form=PrivateFormat.PKCS8):
    return key.private_bytes(Encoding.PEM, form, NoEncryption())


def certificate_file(*blocks):
    return "".join(crafted.armored("CERTIFICATE", block) for block in blocks).encode()


def with_key(certificate, public_key):
    encoded = public_key.public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
    return crafted.with_field(certificate, crafted.PUBLIC_KEY, encoded)


def rsa_public_key(bits):
    return rsa.RSAPublicNumbers(65537, 2**bits - 1).public_key()


def test_the_file_size_is_limited(key, certificate):
    for read, file, limit in (
        (key_files.private_key, key_file(key), key_files.FILE_BYTES_MAX),
        (certificates.load_all_der, certificate_file(certificate), certificates.FILE_BYTES_MAX),
    ):
        read(file.ljust(limit))
        with pytest.raises(UnreadableFile):
            read(file.ljust(limit + 1))


def test_a_pfx_is_rejected_with_the_command_that_converts_it(certificate):
    with pytest.raises(UnreadableFile) as rejected:
        certificates.load_all_der(crafted.pfx_with([crafted.certificate_bag(certificate)]))
    assert rejected.value.remedy.startswith("openssl pkcs12")


@pytest.mark.parametrize("kind", ["no data", "PKCS #7"])
def test_an_empty_block_in_a_chain_is_not_skipped(certificate, kind):
    content = {
        "version": "v1",
        "digest_algorithms": [],
        "encap_content_info": {"content_type": "data"},
        "signer_infos": [],
    }
    bundle = cms.ContentInfo({"content_type": "signed_data", "content": content}).dump()
    assert certificates.load_all_der(certificate_file(certificate)) == [certificate]
    with pytest.raises(UnreadableFile):
        certificates.load_all_der(certificate_file(certificate, b"" if kind == "no data" else bundle))


@pytest.mark.filterwarnings("ignore:SSH DSA")
@pytest.mark.parametrize("form", ["PKCS8", "TraditionalOpenSSL", "OpenSSH"])
def test_a_valid_dsa_private_key_is_rejected(key, dsa_key, form):
    key_files.private_key(key_file(key, getattr(PrivateFormat, form)))
    with pytest.raises(UnreadableFile, match="DSA"):
        key_files.private_key(key_file(dsa_key, getattr(PrivateFormat, form)))


def test_the_dsa_key_of_a_certificate_is_rejected(certificate, dsa_key):
    key_files.public_key(certificate_file(certificate))
    with pytest.raises(UnreadableFile, match="DSA"):
        key_files.public_key(certificate_file(with_key(certificate, dsa_key.public_key())))


def test_an_ed25519_key_is_rejected_where_rsa_is_required(certificate):
    """Unlike an EC key, it has no size that could be out of range."""
    key = ed25519.Ed25519PrivateKey.generate()
    with pytest.raises(InvalidOfficers, match="RSA"):
        officers.load_private_key(key_file(key))
    with pytest.raises(InvalidOfficers, match="RSA"):
        officers.parse_officer(with_key(certificate, key.public_key()))
    with pytest.raises(InvalidFile, match="RSA"):
        transfer_key.public_key(with_key(certificate, key.public_key()))


@pytest.mark.parametrize(("valid", "invalid"), [(2048, 2047), (8192, 8193)])
def test_the_size_of_an_exchange_key_is_limited(certificate, valid, invalid):
    transfer_key.public_key(with_key(certificate, rsa_public_key(valid)))
    with pytest.raises(InvalidFile):
        transfer_key.public_key(with_key(certificate, rsa_public_key(invalid)))


def test_the_size_of_an_exchange_certificate_is_limited(key):
    def padded(size):
        return with_key(self_signed(key, "pool", size), rsa_public_key(2048))

    transfer_key.public_key(padded(transfer_key.CERTIFICATE_BYTES_MAX - 1024))
    with pytest.raises(InvalidFile):
        transfer_key.public_key(padded(transfer_key.CERTIFICATE_BYTES_MAX))


@pytest.mark.parametrize(
    ("supported", "unsupported"),
    [("2.16.840.1.101.3.4.1.42", "2.16.840.1.101.3.4.1.43"), ("1.2.840.113549.2.11", "1.2.840.113549.2.13")],
    ids=["AES-OFB", "SHA-512-256"],
)
def test_an_unsupported_algorithm_is_not_reported_as_a_wrong_passphrase_or_damage(supported, unsupported):
    file = crafted.encrypted_key(crafted.pbkdf2(1))
    with pytest.raises(WrongPassword):
        key_files.private_key(file, lambda: b"wrong")
    with pytest.raises(UnreadableFile) as rejected:
        key_files.private_key(
            file.replace(crafted.oid(supported), crafted.oid(unsupported)), lambda: b"wrong"
        )
    assert "AES-256 and SHA-256" in rejected.value.remedy


@pytest.mark.parametrize(("valid", "invalid"), [(1, 0), (128, 129)])
def test_the_length_of_a_derived_key_is_limited(valid, invalid):
    assert len(key_derivation.pbkdf2("sha256", b"salt", 1, valid).run(b"password")) == valid
    with pytest.raises(UnreadableFile):
        key_derivation.pbkdf2("sha256", b"salt", 1, invalid)


def test_the_memory_for_scrypt_is_limited():
    key_derivation.scrypt(b"salt", 2**15, 8, 1, 32)
    with pytest.raises(UnreadableFile):
        key_derivation.scrypt(b"salt", 2**15, 9, 1, 32)


def test_rc2_does_not_ignore_an_incomplete_block():
    assert len(rc2.decrypt_cbc(bytes(5), bytes(8), bytes(8))) == 8
    with pytest.raises(ValueError, match="block size"):
        rc2.decrypt_cbc(bytes(5), bytes(8), bytes(9))
