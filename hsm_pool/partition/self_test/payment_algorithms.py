"""Self-tests of the functions that the Payment HSM's host commands call.

They run on every pool, because the Payment HSM can be turned on after an image is confirmed.
"""

from __future__ import annotations

from functools import partial
from typing import Final

from hsm_pool.partition.payment.crypto import (
    dukpt,
    emv,
    keys,
    macs,
    pin_blocks,
    variants,
    verification_values,
)
from hsm_pool.partition.payment.crypto.ciphers import Algorithm, CipherKey, aes, tdes, xor
from hsm_pool.partition.payment.crypto.key_blocks import Protection
from hsm_pool.partition.payment.crypto.keys import Attributes, Key
from hsm_pool.partition.payment.crypto.mdc2 import mdc2
from hsm_pool.partition.payment.crypto.pin_blocks import Format
from hsm_pool.partition.self_test.checks import SelfTest, require

_TDES: Final = tdes(bytes.fromhex("0123456789ABCDEFFEDCBA9876543210"))
_AES: Final = aes(bytes(range(32)))
_DATA: Final = bytes(range(100, 132))
_PAN: Final = "4000001234567899"
_PIN: Final = "1234"


def tests() -> dict[str, SelfTest]:
    """Return the tests by the name of their algorithm."""
    return {
        "payment TDES": partial(_cipher, _TDES),
        "payment AES": partial(_cipher, _AES),
        "payment key generation": _key_generation,
        "ISO 9797-1 MACs": _macs,
        "MDC-2": partial(mdc2, _DATA),
        "TDES DUKPT": partial(_dukpt, _TDES, _DATA[:10]),
        "AES DUKPT": partial(_dukpt, _AES, _DATA[:12]),
        "EMV cryptograms": _emv,
        "PVV, CVV and IBM 3624": _verification_values,
        "variant LMK": _variants,
        "key block B": partial(_key_block, _TDES, "B"),
        "key block D": partial(_key_block, _AES, "D"),
        "key block 1": partial(_key_block, _AES, "1"),
        **{f"PIN block {block_format}": partial(_pin_block, block_format) for block_format in Format},
    }


def _cipher(key: CipherKey) -> bytes:
    return key.encrypt(_DATA) + key.decrypt(_DATA) + key.cmac(_DATA) + key.check_value().encode()


def _key_generation() -> None:
    for algorithm, length in keys.SIZES.values():
        generated = {keys.generate(algorithm, length) for _ in range(2)}
        require(list(map(len, generated)) == [length, length], "new keys are equal or have the wrong size")


def _macs() -> bytes:
    padded = [macs.pad(_DATA[:13], method) for method in (1, 2, 3)]
    return b"".join(macs.cbc_mac(_TDES, data) + macs.retail_mac(_TDES, data) for data in padded)


def _dukpt(bdk: CipherKey, ksn: bytes) -> bytes:
    purposes = (dukpt.Purpose.PIN, dukpt.Purpose.MAC, dukpt.Purpose.DATA)
    return b"".join(dukpt.working_key(bdk, ksn, purpose).material for purpose in purposes)


def _emv() -> bytes:
    results = []
    for card_data in (emv.option_a(_PAN, "01"), emv.option_b(bytes.fromhex(_PAN + "1201"))):
        card = emv.card_key(_TDES, card_data)
        for key in (emv.session_key(card, _DATA[:8]), emv.tree_session_key(card, _DATA[:2], bytes(16), 4)):
            arqc = emv.arqc(key, _DATA, 2)
            results += [arqc, emv.arpc_method_1(key, arqc, b"00"), emv.arpc_method_2(key, arqc, _DATA[:4])]
    return b"".join(results)


def _verification_values() -> bytes:
    table = "0123456789012345"
    values = (
        verification_values.visa_pvv(_TDES, "1", _PIN, _PAN[:-1]),
        verification_values.cvv(_TDES, _PAN, "3012", "101"),
        verification_values.ibm3624_offset(_TDES, table, _DATA[:8], _PIN),
        verification_values.ibm3624_pin(_TDES, table, _DATA[:8], _PIN),
    )
    return "".join(values).encode()


def _variants() -> bytes:
    lmk = variants.lmk_key("402")
    return variants.encrypt(lmk, _DATA[:16]) + variants.decrypt(lmk, _DATA[:24])


def _key_block(kbpk: CipherKey, version: str) -> bytes:
    # With its length field, this key fills whole blocks, so the key block has no random padding.
    key = Key(Algorithm.AES, _DATA[:30], Attributes("D0"))
    protection = Protection(kbpk, version)
    block = protection.wrap(key)
    require(protection.unwrap(block).material == key.material, "unwrapping returns another key")
    return block.encode()


def _pin_block(block_format: Format) -> bytes:
    """Return the start of the decrypted block. The rest is random in most formats."""
    if block_format is Format.ISO_4:
        key = _AES
        account = _PAN
    else:
        key = _TDES
        account = pin_blocks.account_digits(_PAN)
    pin = _PIN * 3
    block = pin_blocks.encrypt(key, block_format, pin, account)
    require(pin_blocks.decrypt(key, block_format, block, account) == pin, "decryption returns another PIN")
    clear = key.decrypt(block)
    if block_format is Format.ISO_4:
        clear = key.decrypt(xor(clear, bytes.fromhex(f"4{_PAN}".ljust(32, "0"))))
    return clear[:7]
