"""Every row of the algorithm table against known answers and seeded negative cases (G8).

A new row fails here until it has both. The default run samples each published file; --full runs every case.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from random import Random

import pytest
from cryptography.hazmat.primitives import keywrap, serialization

from hsm_pool.common.keys.algorithms import ALGORITHMS, RSA_SIZES_BITS, Algorithm, Scheme
from hsm_pool.common.keys.key_kinds import KeyOperation, KeyType
from hsm_pool.common.secret import SecretBytes
from hsm_pool.errors import InvalidField
from hsm_pool.partition.crypto import operations
from hsm_pool.partition.crypto.key_generation import import_pkcs8, import_symmetric
from hsm_pool.partition.crypto.loaded_keys import ECKey, LoadedKey, RSAKey, load
from tests.vectors.cases import Case, Outcome, Source, private_key, sample, seed_key
from tests.vectors.checks import check, receiving_operations
from tests.vectors.known_answers import known_answers, rsa_keys, unsupported_private_keys
from tests.vectors.seeded_cases import seeded_cases

pytestmark = pytest.mark.exhaustive

WITHOUT_NIST_OR_RFC_ANSWERS = {
    "RSA-OAEP": "RSA Laboratories' PKCS #1 v2.1 vectors",
    "RSA1_5": "RSA Laboratories' PKCS #1 v1.5 vectors",
    "RSA-OAEP-256": "pyca/cryptography's vectors",
    "ES256K": "pyca/cryptography's vectors",
    "ML-DSA-44": "the FIPS 204 known-answer files in cryptography-vectors",
    "ML-DSA-65": "the FIPS 204 known-answer files in cryptography-vectors",
    "ML-DSA-87": "the FIPS 204 known-answer files in cryptography-vectors",
    "ML-KEM-768-HKDF-SHA256-A256KW": "the FIPS 203 known-answer files in cryptography-vectors",
    "ML-KEM-1024-HKDF-SHA256-A256KW": "the FIPS 203 known-answer files in cryptography-vectors",
}
"""Algorithms for which the installed packages have no NIST or RFC vectors, and what is used instead."""

each_algorithm = pytest.mark.parametrize("algorithm", ALGORITHMS, ids=lambda algorithm: algorithm.name)


@dataclass(frozen=True)
class Functions:
    """The product's crypto functions."""

    key: LoadedKey
    operation: KeyOperation

    def receive(self, case: Case) -> bytes | None:
        if self.operation is KeyOperation.UNWRAP_KEY:
            return operations.unwrap_key(self.key, case.algorithm, case.protected)
        if self.operation is KeyOperation.DECRYPT:
            data = operations.EncryptedData(case.protected, case.iv, case.tag)
            return operations.decrypt(self.key, case.algorithm, data, case.additional_data)
        try:
            operations.verify(self.key, case.algorithm, case.plain, case.protected)
        except operations.InvalidSignature:
            return None
        return case.plain

    def send(self, case: Case) -> Case:
        if self.operation is KeyOperation.UNWRAP_KEY:
            return replace(case, protected=operations.wrap_key(self.key, case.algorithm, case.plain))
        if self.operation is KeyOperation.VERIFY:
            return replace(case, protected=operations.sign(self.key, case.algorithm, case.plain))
        data = operations.encrypt(self.key, case.algorithm, case.plain, case.additional_data, case.iv)
        return replace(
            case, protected=data.ciphertext, iv=data.initialization_vector, tag=data.authentication_tag
        )


class HMACFunctions:
    """The functions behind sign and verify, which take keys and messages of any length."""

    def receive(self, case: Case) -> bytes:
        key = SecretBytes(case.key.material)
        operations.verify_authentication_code(key, case.algorithm, case.plain, case.protected)
        return case.plain

    def send(self, case: Case) -> Case:
        code = operations.authentication_code(SecretBytes(case.key.material), case.algorithm, case.plain)
        return replace(case, protected=code)


def loaded_key(case: Case) -> LoadedKey:
    key_type, material = case.algorithm.key_type, SecretBytes(case.key.material)
    if not case.key.importable:
        public = serialization.load_der_public_key(case.key.material)
        return (RSAKey if key_type is KeyType.RSA else ECKey)(None, public)  # type: ignore[arg-type]
    if key_type is KeyType.RSA:  # an import validates the primes, which is too slow for every case
        return load(key_type, material)
    imported = (import_symmetric if key_type is KeyType.OCT else import_pkcs8)(material)
    assert case.algorithm.size_bits in {0, imported.size_bits}
    assert imported.public_key_der.endswith(case.key.raw_public_key)
    return load(key_type, imported.material)


def check_all(cases: list[Case]) -> None:
    for case in cases:
        if case.algorithm.scheme is Scheme.HMAC and not case.key.importable:
            check(HMACFunctions(), case)
            continue
        key, receiving = loaded_key(case), receiving_operations(case.algorithm)
        assert receiving
        for operation in receiving:
            check(Functions(key, operation), case)


@each_algorithm
def test_known_answers(algorithm: Algorithm, full: bool, seed: int) -> None:
    cases = known_answers(algorithm) if full else sample(known_answers(algorithm), 6, seed)
    sources = {case.source for case in cases if case.outcome is Outcome.ACCEPTED}
    if algorithm.name in WITHOUT_NIST_OR_RFC_ANSWERS:
        assert sources == {Source.PUBLISHED}
    else:
        assert sources & {Source.NIST, Source.RFC}, "the algorithm has no valid known answer"
    check_all(cases)


@each_algorithm
def test_seeded_cases(algorithm: Algorithm, full: bool, seed: int) -> None:
    for offset in range(20 if full else 1):
        cases = list(seeded_cases(algorithm, seed + offset))
        negative = [case for case in cases if case.outcome is not Outcome.ACCEPTED]
        assert len(negative) >= 10, "the algorithm has too few negative cases"
        controls = {case.key for case in cases if case.outcome is Outcome.ACCEPTED}
        assert {case.key for case in negative} <= controls, "a negative case has no positive control"
        check_all(cases)


def test_the_example_of_rfc_9936() -> None:
    """The example uses ML-KEM-512 and AES-128, so only the steps after decapsulation apply."""
    shared_secret = "7df12d412ae299a24fde6d7c3bb8e3194c80ad3c733dcf2775e09fe8bedb86d8"
    other_info = "3010300b0609608648016503040105020110"
    wrapping = operations.kem_key_encryption_key(
        SecretBytes(bytes.fromhex(shared_secret)), bytes.fromhex(other_info), 16
    )
    assert wrapping.reveal().hex() == "cf453a3e2bae0a78701b8206c185a008"
    wrapped = bytes.fromhex("c050e4392f9c14dd0ac2220203f317d701f94f9dd92778f5")
    key = keywrap.aes_key_unwrap(wrapping.reveal(), wrapped)
    assert key.hex() == "c5153005588269a0a59f3c01943fdd56"
    ours = operations.KEM_OTHER_INFO.hex()
    assert ours == other_info.replace("0105020110", "012d020120"), "aes256-wrap and 32 bytes"


@pytest.mark.parametrize("size_bits", RSA_SIZES_BITS)
def test_published_rsa_keys_are_imported(size_bits: int) -> None:
    key = private_key(rsa_keys()[size_bits].private_key(unsafe_skip_rsa_key_validation=True))
    assert import_pkcs8(SecretBytes(key.material)).size_bits == size_bits


def test_unsupported_published_keys_are_rejected(full: bool) -> None:
    reasons = set()
    for reason, key in unsupported_private_keys():
        # Only full validation finds inconsistent numbers, and it is slow.
        if full or reason != "inconsistent numbers" or reason not in reasons:
            with pytest.raises(InvalidField):
                import_pkcs8(SecretBytes(key.material))
        reasons.add(reason)
    assert reasons == {"key size", "small exponent", "inconsistent numbers", "curve"}


def test_keys_of_a_wrong_length_are_rejected(seed: int) -> None:
    random = Random(seed)
    for length in (0, 15, 17, 20, 31, 33, 64):
        with pytest.raises(InvalidField):
            import_symmetric(SecretBytes(random.randbytes(length)))
    for algorithm in (algorithm for algorithm in ALGORITHMS if algorithm.key_type is KeyType.AKP):
        valid = 32 if algorithm.scheme is Scheme.ML_DSA else 64
        for length in (0, valid - 1, valid + 1):
            with pytest.raises(InvalidField):
                import_pkcs8(SecretBytes(seed_key(algorithm, random.randbytes(length)).material))
