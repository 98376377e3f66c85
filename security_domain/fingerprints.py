"""Converts digests to words, so that ceremony participants can compare them by reading them aloud."""

from __future__ import annotations

import hashlib

from shamir_mnemonic.wordlist import WORDLIST

WORDS = 8
_BITS_PER_WORD = 10


def words(data: bytes) -> str:
    """Return the first 80 bits of the data's SHA-256 digest as eight space-separated SLIP-39 words.

    80 bits are enough for people to detect a mistake, and they resist second-preimage attacks. Programs
    compare the full digest instead.
    """
    return words_of_digest(hashlib.sha256(data).digest())


def words_of_digest(digest: bytes) -> str:
    """Return the fingerprint words for an existing SHA-256 digest, such as a certificate thumbprint."""
    number = int.from_bytes(digest, "big") >> (256 - WORDS * _BITS_PER_WORD)
    mask = (1 << _BITS_PER_WORD) - 1
    shifts = range((WORDS - 1) * _BITS_PER_WORD, -1, -_BITS_PER_WORD)
    return " ".join(WORDLIST[number >> shift & mask] for shift in shifts)
