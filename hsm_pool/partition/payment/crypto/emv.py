"""EMV card keys, session keys and application cryptograms (EMV Book 2, section 8 and annex A1)."""

from __future__ import annotations

from hsm_pool.partition.payment.crypto import macs
from hsm_pool.partition.payment.crypto.ciphers import CipherKey, tdes, with_odd_parity, xor


def card_key(issuer_key: CipherKey, card_data: bytes) -> CipherKey:
    """Derive a card's EMV master key from the issuer's master key.

    ``card_data`` is the 8 bytes that :func:`option_a` builds from the card's account number and sequence
    number.

    Raises:
        Rejected: The issuer master key is not a double-length Triple DES key.
    """
    macs.require_double_length(issuer_key)
    return tdes(with_odd_parity(issuer_key.encrypt(card_data + xor(card_data, b"\xff" * 8))))


def option_a(pan: str, sequence_number: str) -> bytes:
    """Return the 8 bytes from which a card's master key is derived with EMV option A.

    The card's sequence number is appended to the account number (PAN). The last 16 digits of that string are
    then packed two to a byte.
    """
    return bytes.fromhex((pan + sequence_number)[-16:].zfill(16))


def session_key(card: CipherKey, diversifier: bytes) -> CipherKey:
    """Derive a session key from a card's master key with EMV's common session key derivation.

    ``diversifier`` has 8 bytes and starts with the application transaction counter.
    """
    blocks = (diversifier[:2] + marker + diversifier[3:] for marker in (b"\xf0", b"\x0f"))
    return tdes(with_odd_parity(card.encrypt(b"".join(blocks))))


def arqc(key: CipherKey, data: bytes, padding: int) -> bytes:
    """Compute a card's authorization request cryptogram (ARQC) over the transaction data.

    ``padding`` is the number of an ISO 9797-1 padding method.
    """
    return macs.retail_mac(key, macs.pad(data, padding))


def arpc_method_1(key: CipherKey, request_cryptogram: bytes, response_code: bytes) -> bytes:
    """Compute the issuer's response cryptogram (ARPC) for a card's request cryptogram, using EMV method 1.

    ``response_code`` is the two-byte authorization response code.
    """
    return key.encrypt(xor(request_cryptogram, response_code + bytes(6)))
