"""G8: a key or certificate file cannot make its reader work without limit.

The rejected inputs would take minutes to hours if they were processed, so a missing check fails by timeout.
"""

from __future__ import annotations

import base64
import math
import struct
from types import SimpleNamespace

import pytest
from cryptography.hazmat.primitives.asymmetric import rsa

from hsm_pool.common.keys import jwk
from hsm_pool.common.secret import SecretBytes
from hsm_pool.errors import InvalidField
from hsm_pool.partition.crypto import key_generation
from hsm_pool.partition.pki import certificate_files, pfx
from security_domain import der, key_files, officers, pacing, rsa_keys
from security_domain.errors import InvalidOfficers, UnreadableFile
from security_domain.key_derivation import ITERATIONS_MAX
from tests.support.expensive_inputs import certificates as expensive
from tests.support.expensive_inputs.certificates import LARGE_PRIME, leaf
from tests.unit.partition.pki import crafted
from tests.unit.partition.pki.crafted import armored, integer, octet_string, oid, sequence
from tests.unit.partition.pki.sample_keys import key, pkcs8, public_der

pytestmark = pytest.mark.timeout(120)

PASSWORD = "password"
TOO_EXPENSIVE = {
    "PBKDF2": (crafted.pbkdf2(2**31 - 1), "5,000,000 iterations"),
    "PBKDF2, one too many": (crafted.pbkdf2(ITERATIONS_MAX + 1), "iterations"),
    "PBKDF2, negative": (crafted.pbkdf2(-1), "must be positive"),
    "PBKDF2, long salt": (crafted.pbkdf2(1, salt=bytes(2000)), "salt"),
    "PBKDF1": (crafted.pbes1(2**31 - 1), "iterations"),
    "PKCS #12": (crafted.pkcs12_pbe(2**31 - 1), "iterations"),
    "PKCS #12, key and IV together": (crafted.pkcs12_pbe(ITERATIONS_MAX // 2), "iterations"),
    "scrypt N": (crafted.scrypt(2**30, 8, 1), "scrypt"),
    "scrypt r": (crafted.scrypt(2, 2**16, 1), "scrypt"),
    "scrypt p": (crafted.scrypt(2**14, 8, 2**20), "scrypt"),
    "scrypt product": (crafted.scrypt(2**15, 8, 32), "iterations"),
}


def never_called() -> bytes:
    pytest.fail("the passphrase was requested")


def import_value(value: str, password: str = PASSWORD) -> certificate_files.Imported:
    return certificate_files.parse_import(value, password, keep_order=False, now_ms=0)


@pytest.mark.parametrize(("algorithm", "cause"), TOO_EXPENSIVE.values(), ids=TOO_EXPENSIVE)
def test_every_reader_rejects_expensive_encryption(algorithm: bytes, cause: str) -> None:
    encrypted = crafted.encrypted_key(algorithm)
    text = armored("ENCRYPTED PRIVATE KEY", encrypted)
    for file in (encrypted, text.encode()):
        with pytest.raises(UnreadableFile, match=cause):
            key_files.private_key(file, never_called)
    with pytest.raises(InvalidOfficers, match=cause):
        officers.load_private_key(encrypted, never_called)
    with pytest.raises(InvalidField, match=cause):
        import_value(text + armored("CERTIFICATE", leaf()))
    for file in (
        crafted.pfx_with([crafted.bag(2, encrypted)]),
        crafted.pfx_with([], crafted.encrypted_safe(algorithm, bytes(32))),
    ):
        with pytest.raises(InvalidField, match=cause):
            pfx.load(file, "password")


def test_the_bags_of_a_pfx_share_one_budget_that_is_charged_first() -> None:
    """Decrypting the first bag would report a wrong password instead."""
    bag = crafted.bag(2, crafted.encrypted_key(crafted.pbkdf2(ITERATIONS_MAX // 10), bytes(31)))
    with pytest.raises(InvalidField, match="iterations"):
        pfx.load(crafted.pfx_with([bag] * 11), "password")


def test_the_key_length_of_a_pbmac1_is_limited() -> None:
    derivation = sequence(
        oid("1.2.840.113549.1.5.12"), sequence(octet_string(b"s"), integer(1), integer(2**26))
    )
    algorithm = sequence(
        oid("1.2.840.113549.1.5.14"), sequence(derivation, sequence(oid("1.2.840.113549.2.9")))
    )
    mac_data = sequence(sequence(algorithm, octet_string(bytes(32))), octet_string(b"s"))
    with pytest.raises(InvalidField, match="derived key"):
        pfx.load(sequence(*der.children(crafted.pfx_with([])), mac_data), PASSWORD)


def test_the_number_and_depth_of_bags_are_limited() -> None:
    nested = crafted.certificate_bag(leaf())
    for _ in range(8):
        nested = crafted.bag(6, sequence(nested))
    for bags, cause in (([nested], "nested"), ([crafted.bag(6, sequence())] * 1000, "1000 safes and bags")):
        with pytest.raises(InvalidField, match=cause):
            pfx.load(crafted.pfx_with(bags), "")


def test_bcrypt_rounds_of_an_openssh_key_are_limited() -> None:
    def string(data: bytes) -> bytes:
        return struct.pack(">I", len(data)) + data

    options = string(bytes(16)) + struct.pack(">I", 2**31 - 1)
    header = b"openssh-key-v1\0" + string(b"aes256-ctr") + string(b"bcrypt") + string(options)
    with pytest.raises(UnreadableFile, match="iterations"):
        key_files.private_key(armored("OPENSSH PRIVATE KEY", header).encode(), never_called)


def rsa_numbers(p: int, q: int) -> rsa.RSAPrivateNumbers:
    d = pow(65537, -1, math.lcm(p - 1, q - 1))
    public = rsa.RSAPublicNumbers(65537, p * q)
    return rsa.RSAPrivateNumbers(p, q, d, d % (p - 1), d % (q - 1), pow(q, -1, p), public)


def unvalidated(numbers: rsa.RSAPrivateNumbers) -> bytes:
    return pkcs8(numbers.private_key(unsafe_skip_rsa_key_validation=True))


def slow_keys() -> dict[str, bytes]:
    dsa = sequence(oid("1.2.840.10040.4.1"), sequence(*map(integer, (LARGE_PRIME, LARGE_PRIME // 2, 3))))
    return {
        "Diffie-Hellman": sequence(integer(0), expensive.DIFFIE_HELLMAN, octet_string(integer(3))),
        "DSA": sequence(integer(0), dsa, octet_string(integer(3))),
        "DSA keys": sequence(*map(integer, (0, LARGE_PRIME, LARGE_PRIME // 2, 3, 27, 3))),
        "bits": unvalidated(rsa_numbers(LARGE_PRIME, 2**9941 - 1)),
    }


@pytest.mark.parametrize("cause", ["Diffie-Hellman", "DSA", "DSA keys", "bits"])
def test_private_keys_that_load_slowly_are_rejected(cause: str) -> None:
    private = slow_keys()[cause]
    with pytest.raises(UnreadableFile, match=cause):
        key_files.private_key(private)
    with pytest.raises(InvalidField, match=cause):
        key_generation.import_pkcs8(SecretBytes(private))
    with pytest.raises(InvalidField, match=cause):
        import_value(armored("PRIVATE KEY", private) + armored("CERTIFICATE", leaf()))


def test_a_diffie_hellman_public_key_is_never_loaded() -> None:
    certificate = expensive.diffie_hellman_certificate()
    for file in (expensive.diffie_hellman_public_key(), armored("CERTIFICATE", certificate).encode()):
        with pytest.raises(UnreadableFile, match="Diffie-Hellman"):
            key_files.public_key(file)
    with pytest.raises(InvalidOfficers, match="must be an RSA key"):
        officers.parse_officer(certificate)
    x5c = [armored("CERTIFICATE", one) for one in (certificate, leaf())]
    assert certificate_files.parse_merge(x5c, public_der(key()), keep_order=False) == (leaf(), certificate)


@pytest.mark.parametrize(
    "composite",
    [
        pytest.param((2**61 - 1) * (2**31 - 1), id="two primes"),
        pytest.param(1_171 * 2_341 * 3_511, id="Carmichael number"),
        pytest.param(149_491 * 747_451 * 34_233_211, id="strong pseudoprime to the first nine prime bases"),
    ],
)
def test_an_rsa_key_with_a_composite_factor_is_rejected(composite: int) -> None:
    rsa_keys.validate(rsa_numbers(2**127 - 1, 2**64 - 59))
    for p, q in ((composite, 2**127 - 1), (2**127 - 1, composite)):
        with pytest.raises(UnreadableFile, match="not prime"):
            key_files.private_key(unvalidated(rsa_numbers(p, q)))


def test_a_cooldown_pauses_for_as_long_as_the_previous_turn_took(monkeypatch: pytest.MonkeyPatch) -> None:
    now, pauses = [100.0], []
    monkeypatch.setattr(pacing, "time", SimpleNamespace(monotonic=lambda: now[0], sleep=pauses.append))
    cooldown = pacing.Cooldown()
    for idle in (0.5, 5, 0):
        with cooldown.turn():
            now[0] += 2
        now[0] += idle
    assert pauses == [0, 1.5, 0]


@pytest.mark.parametrize("changed", ["p", "q", "d", "dmp1", "dmq1", "iqmp", "e", "n"])
def test_an_rsa_key_with_one_wrong_number_is_rejected(changed: str) -> None:
    numbers = key("RSA").private_numbers()
    values = {name: getattr(numbers, name) for name in ("p", "q", "d", "dmp1", "dmq1", "iqmp")}
    values |= {"e": numbers.public_numbers.e, "n": numbers.public_numbers.n}
    values[changed] += 2
    fields = (values[name] for name in ("n", "e", "d", "p", "q", "dmp1", "dmq1", "iqmp"))
    with pytest.raises(InvalidField, match="RSA key are inconsistent"):
        key_generation.import_pkcs8(SecretBytes(sequence(integer(0), *map(integer, fields))))


def test_the_factors_of_a_key_are_recovered_from_either_form_of_its_exponent() -> None:
    numbers = key("RSA").private_numbers()
    p, q = numbers.p, numbers.q
    for order in (math.lcm(p - 1, q - 1), (p - 1) * (q - 1)):
        found = rsa_keys.from_exponents(p * q, 65537, pow(65537, -1, order))
        assert {found.p, found.q} == {p, q}
        rsa_keys.validate(found)


def test_a_jwk_whose_modulus_is_prime_is_rejected() -> None:
    """A search for its factors by exponentiation never finds any."""
    n = 2**3217 - 1
    numbers = {"n": n, "e": 65537, "d": pow(65537, -1, n - 1)}
    fields = {name: base64.b64encode(value.to_bytes(403, "big")).decode() for name, value in numbers.items()}
    with pytest.raises(InvalidField, match="do not form a valid key"):
        jwk.material({"kty": "RSA", **fields})


def test_chain_length_and_name_size_are_limited() -> None:
    others = [crafted.with_field(leaf(), crafted.SUBJECT, crafted.name(str(number))) for number in range(100)]
    long_name = crafted.with_field(leaf(), crafted.SUBJECT, crafted.name(*["a"] * 400))
    long_oid = crafted.with_field(leaf(), 2, sequence(b"\x06\x82\x10\x01" + b"\xff" * 4096 + b"\1"))
    for extra, cause in ((others, "100 certificates"), ([long_name], "4096 bytes"), ([long_oid], "damaged")):
        blocks = [armored("CERTIFICATE", one) for one in (leaf(), *extra)]
        bags = [crafted.bag(1, pkcs8(key())), *map(crafted.certificate_bag, (leaf(), *extra))]
        for value in (
            armored("PRIVATE KEY", pkcs8(key())) + "".join(blocks),
            base64.b64encode(crafted.pfx_with(bags)).decode(),
        ):
            with pytest.raises(InvalidField, match=cause):
                import_value(value)
        with pytest.raises(InvalidField, match=cause):
            certificate_files.parse_merge(blocks, public_der(key()), keep_order=False)


@pytest.mark.full
@pytest.mark.parametrize("name", expensive.IMPORTS)
def test_the_most_expensive_inputs_are_within_the_limits(name: str) -> None:
    """Otherwise a test that sends them to a pool would measure only a quick rejection."""
    body = expensive.IMPORTS[name]()
    if name in expensive.REJECTED:
        with pytest.raises(InvalidField, match=r"password does not|dns_names"):
            certificate_files.derived_policy(import_value(body["value"], body["pwd"]))
    else:
        certificate_files.derived_policy(import_value(body["value"], body["pwd"]))
