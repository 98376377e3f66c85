"""EMV card keys, session keys and application cryptograms (EMV Book 2, section 8 and annex A1)."""

from __future__ import annotations

from hsm_pool.partition.payment.crypto import macs
from hsm_pool.partition.payment.crypto.ciphers import CipherKey, tdes, with_odd_parity, xor


def card_key(issuer_key: CipherKey, card_data: bytes) -> CipherKey:
    """Derive a card's master key from the 8 bytes of :func:`option_a`.

    Raises:
        Rejected: The issuer master key is not a double-length Triple DES key.
    """
    macs.require_double_length(issuer_key)
    return tdes(with_odd_parity(issuer_key.encrypt(card_data + xor(card_data, b"\xff" * 8))))


def option_a(pan: str, sequence_number: str) -> bytes:
    """Return the card data of derivation option A."""
    return bytes.fromhex((pan + sequence_number)[-16:].zfill(16))


def session_key(card: CipherKey, diversifier: bytes) -> CipherKey:
    """Derive a common session key from 8 bytes that start with the transaction counter."""
    blocks = (diversifier[:2] + marker + diversifier[3:] for marker in (b"\xf0", b"\x0f"))
    return tdes(with_odd_parity(card.encrypt(b"".join(blocks))))


def arqc(key: CipherKey, data: bytes, padding: int) -> bytes:
    """Return a card's request cryptogram. ``padding`` is the method of ISO 9797-1."""
    return macs.retail_mac(key, macs.pad(data, padding))


def arpc_method_1(key: CipherKey, request_cryptogram: bytes, response_code: bytes) -> bytes:
    """Return the issuer's response cryptogram for a two-byte authorization response code."""
    return key.encrypt(xor(request_cryptogram, response_code + bytes(6)))
