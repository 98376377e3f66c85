"""The openssl program accepts what the product signs and encrypts.

Known answers cannot check the sender's output of a randomized algorithm. NIST and the RFCs also publish none
for multi-block CBC with padding, or for the HMAC of a digest.
"""

from __future__ import annotations

import subprocess
from pathlib import Path

import pytest
from cryptography.hazmat.primitives.asymmetric.utils import encode_dss_signature

from hsm_pool.common.keys.algorithms import ALGORITHMS, Algorithm, Scheme
from hsm_pool.common.secret import SecretBytes
from hsm_pool.partition.crypto import operations
from hsm_pool.partition.crypto.loaded_keys import load
from tests.vectors.seeded_cases import seeded_cases


def algorithms_of(*schemes: Scheme) -> pytest.MarkDecorator:
    rows = [algorithm for algorithm in ALGORITHMS if algorithm.scheme in schemes]
    return pytest.mark.parametrize("algorithm", rows, ids=lambda algorithm: algorithm.name)


def openssl(arguments: str, given: bytes, directory: Path) -> bytes:
    command = ["openssl", *arguments.split()]
    done = subprocess.run(command, input=given, capture_output=True, cwd=directory, timeout=60, check=False)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout


@pytest.fixture
def material(algorithm: Algorithm, seed: int, tmp_path: Path) -> SecretBytes:
    """A test key of the algorithm, also in the file key.der."""
    key = next(seeded_cases(algorithm, seed)).key.material
    (tmp_path / "key.der").write_bytes(key)
    return SecretBytes(key)


@pytest.mark.exhaustive
@algorithms_of(Scheme.RSA_PSS, Scheme.ECDSA)
def test_signatures(algorithm: Algorithm, material: SecretBytes, tmp_path: Path) -> None:
    assert algorithm.hash
    digest = bytes(range(algorithm.digest_bytes))
    signature = operations.sign(load(algorithm.key_type, material), algorithm, digest)
    options = f"-pkeyopt digest:{algorithm.hash.name}"
    if algorithm.scheme is Scheme.ECDSA:
        half = len(signature) // 2
        signature = encode_dss_signature(int.from_bytes(signature[:half]), int.from_bytes(signature[half:]))
    else:
        options += " -pkeyopt rsa_padding_mode:pss -pkeyopt rsa_pss_saltlen:digest"
    (tmp_path / "signature").write_bytes(signature)
    openssl(f"pkeyutl -verify -inkey key.der -keyform DER -sigfile signature {options}", digest, tmp_path)


@algorithms_of(Scheme.RSA_OAEP, Scheme.RSA_PKCS1V15_ENCRYPTION)
def test_rsa_encryption(algorithm: Algorithm, material: SecretBytes, tmp_path: Path) -> None:
    ciphertext = operations.encrypt(load(algorithm.key_type, material), algorithm, b"message").ciphertext
    command = "pkeyutl -decrypt -inkey key.der -keyform DER"
    if algorithm.hash:
        command += f" -pkeyopt rsa_padding_mode:oaep -pkeyopt rsa_oaep_md:{algorithm.hash.name}"
    assert openssl(command, ciphertext, tmp_path) == b"message"


@algorithms_of(Scheme.HMAC)
def test_hmac(algorithm: Algorithm, material: SecretBytes, tmp_path: Path) -> None:
    assert algorithm.hash
    digest = bytes(range(algorithm.digest_bytes))
    command = f"dgst -{algorithm.hash.name} -binary -mac HMAC -macopt hexkey:{material.reveal().hex()}"
    code = operations.sign(load(algorithm.key_type, material), algorithm, digest)
    assert code == openssl(command, digest, tmp_path)


@algorithms_of(Scheme.AES_CBC_PADDED)
def test_cbc_with_padding(algorithm: Algorithm, material: SecretBytes, tmp_path: Path) -> None:
    for message in (bytes(range(48)), bytes(range(50))):
        data = operations.encrypt(load(algorithm.key_type, material), algorithm, message)
        options = f"-K {material.reveal().hex()} -iv {data.initialization_vector.hex()}"
        assert data.ciphertext == openssl(f"enc -aes-{algorithm.size_bits}-cbc {options}", message, tmp_path)
