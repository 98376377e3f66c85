"""RC2 decryption (RFC 2268), for files that older programs encrypted with 40-bit keys.

This module is needed because RC2 in pyca/cryptography supports only 128-bit keys. It only decrypts.
"""

from __future__ import annotations

from typing import Final

from security_domain.pacing import paced

_BLOCK_BYTES: Final = 8
_BLOCKS_PER_STEP: Final = 16
_PI: Final = bytes.fromhex(
    "d978f9c419ddb5ed28e9fd794aa0d89dc67e37832b76538e624c6488448bfba2"
    "179a59f587b34f1361456d8d09817d32bd8f40eb86b77b0bf09521225c6b4e82"
    "54d66593ce60b21c7356c014a78cf1dc1275ca1f3bbee4d1423dd430a33cb626"
    "6fbf0eda4669075727f21d9bbc944303f811c7f690ef3ee706c3d52fc8661ed7"
    "08e8eade8052eef784aa72ac354d6a2a961ad2715a1549744b9fd05e0418a4ec"
    "c2e0416e0f51cbcc2491af50a1f47039997c3a8523b8b47afc02365b25559731"
    "2d5dfa98e38a92ae05df2910676cbac9d300e6cfe19ea82c6316013f58e289a9"
    "0d38341bab33ffb0bb480c5fb9b1cd2ec5f3db47e5a59c770aa62068fe7fc1ad"
)
"""The RFC's PITABLE, a permutation based on the digits of pi."""
_ROTATIONS: Final = (1, 2, 3, 5)
_MASHED_BEFORE: Final = (43, 19)
"""The indexes of the expanded key words that are preceded by a "mashing" round during decryption."""


def decrypt_cbc(key: bytes, iv: bytes, data: bytes) -> bytes:
    """Decrypt data with RC2 in CBC mode, without removing the padding.

    RC2's "effective key bits" parameter is set to the length of ``key`` in bits.
    """
    words = _expand_key(key)
    plain = bytearray()
    if len(data) % _BLOCK_BYTES:
        raise ValueError("the length of the data must be a multiple of the block size")
    for step in paced(len(data) // _BLOCK_BYTES, _BLOCKS_PER_STEP):
        for index in step:
            block = data[index * _BLOCK_BYTES : (index + 1) * _BLOCK_BYTES]
            plain += bytes(one ^ other for one, other in zip(_decrypt_block(words, block), iv, strict=True))
            iv = block
    return bytes(plain)


def _expand_key(key: bytes) -> list[int]:
    """Expand a key into 64 words (RFC 2268, section 2)."""
    length = len(key)
    data = bytearray(key)
    while len(data) < 128:
        data.append(_PI[(data[-1] + data[-length]) & 255])
    data[-length] = _PI[data[-length]]
    for i in reversed(range(128 - length)):
        data[i] = _PI[data[i + 1] ^ data[i + length]]
    return [data[i] | data[i + 1] << 8 for i in range(0, 128, 2)]


def _decrypt_block(words: list[int], block: bytes) -> bytes:
    """Decrypt one block (RFC 2268, section 4)."""
    r = [block[i] | block[i + 1] << 8 for i in range(0, _BLOCK_BYTES, 2)]
    for at in range(63, -1, -1):
        i = at & 3
        rotated = (r[i] >> _ROTATIONS[i] | r[i] << (16 - _ROTATIONS[i])) & 0xFFFF
        r[i] = (rotated - words[at] - (r[i - 1] & r[i - 2]) - (~r[i - 1] & r[i - 3])) & 0xFFFF
        if at - 1 in _MASHED_BEFORE:
            for j in (3, 2, 1, 0):
                r[j] = (r[j] - words[r[j - 1] & 63]) & 0xFFFF
    return b"".join(word.to_bytes(2, "little") for word in r)
