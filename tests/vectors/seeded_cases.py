"""Negative and boundary cases for each algorithm, generated from a seed.

Every generator first yields a valid case with the same key. That is the positive control: the others fail
because of their one defect. The seed selects keys, messages and bit positions, never the defects.
"""

from __future__ import annotations

import hmac
from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import cache, partial
from random import Random

from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric import ec, mldsa, mlkem, padding, rsa, utils
from cryptography.hazmat.primitives.ciphers.aead import AESGCM

from hsm_pool.common.keys.algorithms import OCT_SIZES_BITS, Algorithm, Scheme
from hsm_pool.limits import WRAPPED_KEY_BYTES_MAX
from hsm_pool.partition.crypto.key_generation import CURVES
from tests.vectors import reference
from tests.vectors.cases import Case, Key, Outcome, Source, private_key, seed_key
from tests.vectors.known_answers import p1363, rsa_keys
from tests.vectors.reference import KEY_WRAP_IV, PADDED_KEY_WRAP_PREFIX

_ML_DSA_HINTS = {"ML-DSA-44": (80, 4), "ML-DSA-65": (55, 6), "ML-DSA-87": (75, 8)}
"""The parameters omega and k (FIPS 204, table 1): a signature ends with omega positions and k counts."""


def seeded_cases(algorithm: Algorithm, seed: int) -> Iterator[Case]:
    """Yield the generated cases of an algorithm."""
    return _GENERATORS[algorithm.scheme](algorithm, Random(seed))


def _valid(algorithm: Algorithm, key: Key, protected: bytes, plain: bytes, **fields: bytes) -> Case:
    return Case(algorithm, Source.GENERATED, "valid", key, protected, plain, Outcome.ACCEPTED, **fields)


def _rejected(valid: Case, label: str, protected: bytes) -> Case:
    return replace(valid, label=label, protected=protected, outcome=Outcome.REJECTED)


def _flip(data: bytes, random: Random, start: int = 0, end: int | None = None) -> bytes:
    """Flip one bit in ``data[start:end]``."""
    changed = bytearray(data)
    changed[random.choice(range(len(data))[start:end])] ^= 1 << random.randrange(8)
    return bytes(changed)


def _wrong_lengths(valid: Case, field: str = "protected") -> Iterator[Case]:
    data = getattr(valid, field)
    for label, value in {
        "empty": b"",
        "without its first byte": data[1:],
        "without its last byte": data[:-1],
        "with a leading zero": b"\0" + data,
        "with a trailing zero": data + b"\0",
    }.items():
        yield replace(valid, label=f"{field} {label}", outcome=Outcome.REJECTED, **{field: value})


def _changed(valid: Case, random: Random, field: str = "protected") -> Iterator[Case]:
    """Yield a field with wrong lengths, and with a flipped bit in its first, any and its last byte."""
    yield from _wrong_lengths(valid, field)
    for label, span in {"first": (0, 1), "any": (0, None), "last": (-1, None)}.items():
        value = _flip(getattr(valid, field), random, *span)
        yield replace(
            valid, label=f"{field} changed in {label} byte", outcome=Outcome.REJECTED, **{field: value}
        )


def _signature_cases(valid: Case, random: Random) -> Iterator[Case]:
    """Yield the cases that apply to every signature scheme."""
    yield valid
    yield from _changed(valid, random)
    yield _rejected(valid, "all bits clear", bytes(len(valid.protected)))
    yield _rejected(valid, "all bits set", b"\xff" * len(valid.protected))
    yield _rejected(valid, "first half", valid.protected[: len(valid.protected) // 2])
    yield replace(valid, label="another digest", plain=_flip(valid.plain, random), outcome=Outcome.REJECTED)
    digests = [b"", valid.plain[:-1], valid.plain + b"\0"]
    if not valid.algorithm.hash:  # RSNULL takes what fits the modulus
        digests = [b"", bytes(len(valid.protected) - 10)]
    for digest in digests:
        yield replace(
            valid, label=f"digest of {len(digest)} bytes", plain=digest, outcome=Outcome.DIGEST_LENGTH
        )


# -- RSA -----------------------------------------------------------------------------------


@cache
def _rsa(size_bits: int) -> tuple[rsa.RSAPrivateNumbers, rsa.RSAPrivateKey, Key]:
    numbers = rsa_keys()[size_bits]
    key = numbers.private_key(unsafe_skip_rsa_key_validation=True)
    return numbers, key, private_key(key)


def _out_of_range(valid: Case, modulus: int) -> Iterator[Case]:
    size, alias = len(valid.protected), int.from_bytes(valid.protected) + modulus
    yield _rejected(valid, "the modulus", modulus.to_bytes(size))
    yield _rejected(valid, "plus the modulus", alias.to_bytes(max(size, (alias.bit_length() + 7) // 8)))


def _type_1_block(size: int, payload: bytes) -> bytes:
    return b"\0\x01" + (b"\0" + payload).rjust(size - 2, b"\xff")


def _pkcs1_signature_blocks(
    algorithm: Algorithm, size: int, digest: bytes, random: Random
) -> dict[str, bytes]:
    name = algorithm.hash.name if algorithm.hash else ""
    payload = reference.digest_info(name, digest) if name else digest
    valid = _type_1_block(size, payload)
    other_hash = "sha384" if name == "sha256" else "sha256"
    return {
        "valid": valid,
        "first byte not zero": b"\x01" + valid[1:],
        "block type 2": b"\0\x02" + valid[2:],
        "changed padding": _flip(valid, random, 2, -len(payload) - 1),
        "no separator": b"\0\x01" + payload.rjust(size - 2, b"\xff"),
        "trailing data": _type_1_block(size, payload + random.randbytes(8)),
        "DigestInfo of another hash": _type_1_block(size, reference.digest_info(other_hash, digest)),
        "DigestInfo without NULL": _type_1_block(size, reference.digest_info(name or "sha256", digest, b"")),
    } | ({"no DigestInfo": _type_1_block(size, digest)} if name else {})


def _pss_blocks(algorithm: Algorithm, size: int, digest: bytes, random: Random) -> dict[str, bytes]:
    assert algorithm.hash
    encode, salt = (
        partial(reference.pss_block, size, algorithm.hash.name, digest),
        random.randbytes(len(digest)),
    )
    return {
        "valid": encode(salt),
        "no salt": encode(b""),
        "shorter salt": encode(salt[:-1]),
        "longer salt": encode(salt + b"\0"),
        "MGF1 with SHA-1": encode(salt, mask_hash="sha1"),
        "wrong separator": encode(salt, separator=b"\x02"),
        "padding not zero": encode(salt, separator=b"\x02\0\x01"),
        "wrong trailer": _flip(encode(salt), random, -1),
        "PKCS #1 v1.5 padding": _type_1_block(size, reference.digest_info(algorithm.hash.name, digest)),
    }


def _rsa_signatures(algorithm: Algorithm, random: Random) -> Iterator[Case]:
    encode = _pss_blocks if algorithm.scheme is Scheme.RSA_PSS else _pkcs1_signature_blocks
    digest = random.randbytes(algorithm.digest_bytes or random.randrange(1, 65))
    for size_bits in (4096, 3072, 2048):
        numbers, _, key = _rsa(size_bits)
        blocks = encode(algorithm, size_bits // 8, digest, random)
        valid = _valid(algorithm, key, reference.rsa_sign(numbers, blocks.pop("valid")), digest)
        yield replace(valid, label=f"valid, {size_bits} bits")
    # The defects use the last and smallest key: private operations in Python are slow.
    yield from _signature_cases(valid, random)
    yield from _out_of_range(valid, numbers.public_numbers.n)
    for label, block in blocks.items():
        yield _rejected(valid, label, reference.rsa_sign(numbers, block))
    yield from _rsa_signature_with_leading_zero(valid, random)


def _rsa_signature_with_leading_zero(valid: Case, random: Random) -> Iterator[Case]:
    """A signature must be as long as the modulus, even if a shorter one is the same number."""
    algorithm, (_, key, _) = valid.algorithm, _rsa(2048)
    scheme: padding.AsymmetricPadding = padding.PKCS1v15()
    if algorithm.hash and algorithm.scheme is Scheme.RSA_PSS:
        scheme = padding.PSS(padding.MGF1(algorithm.hash), algorithm.digest_bytes)
    kind = utils.Prehashed(algorithm.hash) if algorithm.hash else utils.NoDigestInfo()
    for _ in range(20_000):  # about one signature in 200 starts with a zero
        digest = random.randbytes(algorithm.digest_bytes or 32)
        if (signature := key.sign(digest, scheme, kind))[0] == 0:
            found = replace(valid, label="valid, leading zero", protected=signature, plain=digest)
            yield found
            yield _rejected(found, "leading zero removed", signature[1:])
            return
    raise AssertionError("no signature starts with a zero")


def _oaep(algorithm: Algorithm, random: Random) -> Iterator[Case]:
    assert algorithm.hash
    name, seed, message = algorithm.hash.name, random.randbytes(32), random.randbytes(32)
    other_hash = "sha1" if name == "sha256" else "sha256"
    for size_bits in (4096, 3072, 2048):
        (numbers, _, key), size = _rsa(size_bits), size_bits // 8
        encode = partial(reference.oaep_block, size, name, seed)
        for text in (b"", random.randbytes(size - 2 * algorithm.digest_bytes - 2), message):
            valid = _valid(algorithm, key, reference.rsa_encrypt(numbers, encode(b"\x01" + text)), text)
            yield replace(valid, label=f"valid, {size_bits} bits, {len(text)} bytes")
    yield from _changed(valid, random)
    yield from _out_of_range(valid, numbers.public_numbers.n)
    tail = b"\x01" + message
    for label, block in {
        "a label": encode(tail, label=b"label"),
        "another hash": reference.oaep_block(size, other_hash, seed, tail, mask_hash=name),
        "another mask hash": encode(tail, mask_hash=other_hash),
        "first byte not zero": b"\x01" + encode(tail)[1:],
        "no separator": encode(b""),
        "padding not zero": encode(b"\x02\0" + tail),
        "zero": bytes(size),
        "one": (1).to_bytes(size),
    }.items():
        yield _rejected(valid, label, reference.rsa_encrypt(numbers, block))


def _pkcs1_encryption(algorithm: Algorithm, random: Random) -> Iterator[Case]:
    def nonzero(length: int) -> bytes:
        return bytes(random.choices(range(1, 256), k=length))

    for size_bits in (4096, 3072, 2048):
        (numbers, _, key), size = _rsa(size_bits), size_bits // 8
        for message in (b"", nonzero(size - 11), nonzero(32)):
            block = b"\0\x02" + nonzero(size - 3 - len(message)) + b"\0" + message
            valid = _valid(algorithm, key, reference.rsa_encrypt(numbers, block), message)
            yield replace(valid, label=f"valid, {size_bits} bits, {len(message)} bytes")
    yield from _wrong_lengths(valid)
    yield from _out_of_range(valid, numbers.public_numbers.n)
    for label, malformed in {
        "first byte not zero": b"\x01" + block[1:],
        "block type 0": b"\0\0" + block[2:],
        "block type 1": b"\0\x01" + block[2:],
        "no padding": b"\0\x02\0" + nonzero(size - 3),
        "seven bytes of padding": b"\0\x02" + nonzero(7) + b"\0" + nonzero(size - 10),
        "no separator": b"\0\x02" + nonzero(size - 2),
    }.items():
        case = _rejected(valid, label, reference.rsa_encrypt(numbers, malformed))
        yield replace(case, plain=malformed, outcome=Outcome.IMPLICITLY_REJECTED)


# -- ECDSA, ML-DSA, ML-KEM -----------------------------------------------------------------


def _ecdsa(algorithm: Algorithm, random: Random) -> Iterator[Case]:
    assert algorithm.hash
    curve, digest = CURVES[algorithm.curve], random.randbytes(algorithm.digest_bytes)
    order = curve.group_order
    key = ec.derive_private_key(random.randrange(1, order), curve)
    der = key.sign(digest, ec.ECDSA(utils.Prehashed(algorithm.hash), deterministic_signing=True))
    r, s = utils.decode_dss_signature(der)
    valid = _valid(algorithm, private_key(key), p1363(algorithm, r, s), digest)
    yield from _signature_cases(valid, random)
    yield replace(valid, label="valid, s negated", protected=p1363(algorithm, r, order - s))
    yield _rejected(valid, "DER", der)
    width = len(valid.protected) // 2
    yield _rejected(valid, "both halves padded", r.to_bytes(width + 1) + s.to_bytes(width + 1))
    yield _rejected(valid, "s padded", r.to_bytes(width) + s.to_bytes(width + 1))
    pairs = {"swapped": (s, r), "r negated": (order - r, s)}
    for name, value in {"0": 0, "1": 1, "n - 1": order - 1, "n": order, "n + 1": order + 1}.items():
        pairs |= {f"r = {name}": (value, s), f"s = {name}": (r, value), f"r = s = {name}": (value, value)}
    if (2 * order).bit_length() <= 8 * width:  # only the encoding of P-521 has room
        pairs |= {"r + n": (r + order, s), "s + n": (r, s + order)}
    for label, pair in pairs.items():
        yield _rejected(valid, label, p1363(algorithm, *pair))


def _ml_dsa(algorithm: Algorithm, random: Random) -> Iterator[Case]:
    key, message = seed_key(algorithm, random.randbytes(32)), random.randbytes(40)
    signer = serialization.load_der_private_key(key.material, None)
    assert isinstance(signer, mldsa.MLDSA44PrivateKey | mldsa.MLDSA65PrivateKey | mldsa.MLDSA87PrivateKey)
    mu = reference.ml_dsa_mu(signer.public_key().public_bytes_raw(), b"", message)
    signature = signer.sign(message)
    valid = _valid(algorithm, key, signature, mu)
    yield from _signature_cases(valid, random)
    omega, k = _ML_DSA_HINTS[algorithm.name]
    body, positions, counts = signature[: -omega - k], signature[-omega - k : -k], signature[-k:]
    for label, malformed in {
        "another context": signer.sign(message, b"context"),
        "changed z": _flip(signature, random, 64, len(body)),
        "z out of range": body[:-5] + bytes(5) + positions + counts,
        "changed hint": _flip(signature, random, len(body), -k),
        "changed hint padding": _flip(signature, random, -k - 1, -k),
        "hints in reverse order": body + positions[: counts[-1]][::-1] + positions[counts[-1] :] + counts,
        "hint count above omega": signature[:-1] + bytes([omega + 1]),
        "decreasing hint counts": body + positions + counts[::-1],
    }.items():
        yield _rejected(valid, label, malformed)


def _ml_kem(algorithm: Algorithm, random: Random) -> Iterator[Case]:
    key, target = seed_key(algorithm, random.randbytes(64)), random.randbytes(32)
    receiver = serialization.load_der_private_key(key.material, None)
    assert isinstance(receiver, mlkem.MLKEM768PrivateKey | mlkem.MLKEM1024PrivateKey)
    secret, ciphertext = receiver.public_key().encapsulate()

    def wrapped(wrapping_key: bytes, data: bytes = target) -> bytes:
        return ciphertext + reference.key_wrap(wrapping_key, KEY_WRAP_IV, data)

    wrapping_key = reference.kem_wrapping_key(secret)
    valid = _valid(algorithm, key, wrapped(wrapping_key), target)
    yield valid
    yield from _changed(valid, random)
    for label, malformed in {
        "changed KEM ciphertext": _flip(valid.protected, random, 0, len(ciphertext)),
        "changed wrapped key": _flip(valid.protected, random, len(ciphertext)),
        "no wrapped key": ciphertext,
        "another shared secret": wrapped(reference.kem_wrapping_key(_flip(secret, random))),
        "no key derivation": wrapped(secret),
        "key too long": wrapped(wrapping_key, bytes(WRAPPED_KEY_BYTES_MAX + 8)),
    }.items():
        yield _rejected(valid, label, malformed)


# -- HMAC and AES --------------------------------------------------------------------------


def _oct_key(algorithm: Algorithm, random: Random) -> Key:
    return Key(random.randbytes((algorithm.size_bits or random.choice(OCT_SIZES_BITS)) // 8))


def _hmac(algorithm: Algorithm, random: Random) -> Iterator[Case]:
    assert algorithm.hash
    digest = random.randbytes(algorithm.digest_bytes)
    for size_bits in OCT_SIZES_BITS:
        key = Key(random.randbytes(size_bits // 8))
        valid = _valid(algorithm, key, hmac.digest(key.material, digest, algorithm.hash.name), digest)
        yield replace(valid, label=f"valid, {size_bits} bits")
    yield from _signature_cases(valid, random)


def _gcm(algorithm: Algorithm, random: Random) -> Iterator[Case]:
    key, message, extra = _oct_key(algorithm, random), random.randbytes(40), random.randbytes(20)

    def encrypted(nonce: bytes) -> Case:
        sealed = AESGCM(key.material).encrypt(nonce, message, extra)
        return _valid(
            algorithm, key, sealed[:-16], message, iv=nonce, tag=sealed[-16:], additional_data=extra
        )

    valid = encrypted(random.randbytes(12))
    yield valid
    for field in ("protected", "iv", "tag", "additional_data"):
        yield from _changed(valid, random, field)
    sealed = valid.protected + valid.tag
    for length in (0, 12, 15, 17):  # the same bytes, split at another position
        split = len(sealed) - length
        yield replace(_rejected(valid, f"tag of {length} bytes", sealed[:split]), tag=sealed[split:])
    for length in (8, 11, 13, 16):
        case = encrypted(random.randbytes(length))
        yield _rejected(case, f"nonce of {length} bytes", case.protected)


def _cbc(algorithm: Algorithm, random: Random) -> Iterator[Case]:
    """Without padding, CBC can only detect wrong lengths."""
    key, iv, message = _oct_key(algorithm, random), random.randbytes(16), random.randbytes(48)
    valid = _valid(algorithm, key, reference.cbc_encrypt(key.material, iv, message), message, iv=iv)
    yield valid
    yield from _wrong_lengths(valid)
    yield from _wrong_lengths(valid, "iv")


def _cbc_with_padding(algorithm: Algorithm, random: Random) -> Iterator[Case]:
    key, iv = _oct_key(algorithm, random), random.randbytes(16)
    encrypt = partial(reference.cbc_encrypt, key.material, iv)
    for length in (0, 15, 16, 17, 32, random.randrange(33, 200)):
        message, count = random.randbytes(length), 16 - length % 16
        valid = _valid(algorithm, key, encrypt(message + bytes([count]) * count), message, iv=iv)
        yield replace(valid, label=f"valid, {length} bytes")
    yield from _wrong_lengths(valid)
    yield from _wrong_lengths(valid, "iv")
    count = random.randrange(3, 17)
    for label, ending in {
        "zero padding": bytes(count),
        "ANSI X9.23 padding": bytes(count - 1) + bytes([count]),
        "ISO 7816-4 padding": b"\x80" + bytes(count - 1),
        "first padding byte changed": _flip(bytes([count]) * count, random, 0, 1),
        "inner padding byte changed": _flip(bytes([count]) * count, random, 1, -1),
        "padding longer than a block": b"\x11" * 17,
        "padding longer than the message": b"\xff" * 32,
    }.items():
        yield _rejected(valid, label, encrypt(random.randbytes(32 - len(ending)) + ending))


def _key_wrap(algorithm: Algorithm, random: Random) -> Iterator[Case]:
    key, target = _oct_key(algorithm, random), random.randbytes(32)
    wrap = partial(reference.key_wrap, key.material)
    for data in (random.randbytes(16), random.randbytes(WRAPPED_KEY_BYTES_MAX), target):
        valid = _valid(algorithm, key, wrap(KEY_WRAP_IV, data), data)
        yield replace(valid, label=f"valid, {len(data)} bytes")
    yield from _changed(valid, random)
    for label, malformed in {
        "changed initial value": wrap(_flip(KEY_WRAP_IV, random), target),
        "wrapped with padding": wrap(PADDED_KEY_WRAP_PREFIX + (32).to_bytes(4), target),
        "only the initial value": KEY_WRAP_IV,
        "one block": wrap(KEY_WRAP_IV, target[:8]),
        "last block removed": valid.protected[:-8],
        "key too long": wrap(KEY_WRAP_IV, bytes(WRAPPED_KEY_BYTES_MAX + 8)),
    }.items():
        yield _rejected(valid, label, malformed)


def _key_wrap_with_padding(algorithm: Algorithm, random: Random) -> Iterator[Case]:
    key = _oct_key(algorithm, random)

    def wrap(length: int, padded: bytes, prefix: bytes = PADDED_KEY_WRAP_PREFIX) -> bytes:
        return reference.key_wrap(key.material, prefix + length.to_bytes(4), padded)

    for length in (1, 8, 9, WRAPPED_KEY_BYTES_MAX, random.randrange(17, 24)):
        target = random.randbytes(length)
        padded = target + bytes(-length % 8)
        valid = _valid(algorithm, key, wrap(length, padded), target)
        yield replace(valid, label=f"valid, {length} bytes")
    yield from _changed(valid, random)
    for label, malformed in {
        "changed prefix": wrap(length, padded, _flip(PADDED_KEY_WRAP_PREFIX, random)),
        "wrapped without padding": reference.key_wrap(key.material, KEY_WRAP_IV, padded),
        "padding not zero": wrap(length, _flip(padded, random, length)),
        "padding not zero in one block": wrap(1, _flip(bytes(8), random, 1)),
        "a whole block of padding": wrap(16, target[:16] + bytes(8)),
        "length 0": wrap(0, bytes(8)),
        "length beyond the data": wrap(len(padded) + 1, padded),
        "length 2^32 - 1": wrap(2**32 - 1, padded),
        "only the initial value": PADDED_KEY_WRAP_PREFIX + bytes(4),
        "key too long": wrap(WRAPPED_KEY_BYTES_MAX + 1, bytes(WRAPPED_KEY_BYTES_MAX + 8)),
    }.items():
        yield _rejected(valid, label, malformed)


_GENERATORS: dict[Scheme, Callable[[Algorithm, Random], Iterator[Case]]] = {
    Scheme.RSA_PKCS1V15: _rsa_signatures,
    Scheme.RSA_PSS: _rsa_signatures,
    Scheme.RSA_NO_DIGEST_INFO: _rsa_signatures,
    Scheme.RSA_OAEP: _oaep,
    Scheme.RSA_PKCS1V15_ENCRYPTION: _pkcs1_encryption,
    Scheme.ECDSA: _ecdsa,
    Scheme.HMAC: _hmac,
    Scheme.ML_DSA: _ml_dsa,
    Scheme.ML_KEM_WRAP: _ml_kem,
    Scheme.AES_GCM: _gcm,
    Scheme.AES_CBC: _cbc,
    Scheme.AES_CBC_PADDED: _cbc_with_padding,
    Scheme.AES_KW: _key_wrap,
    Scheme.AES_KW_PADDED: _key_wrap_with_padding,
}
