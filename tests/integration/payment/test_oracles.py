"""On random inputs, the host commands agree with psec and pyemv, which share no code with them."""

from __future__ import annotations

import random

import pytest

from tests.integration.payment.hsm import MemoryHsm
from tests.integration.payment.vectors import packed

pytestmark = pytest.mark.filterwarnings("ignore::cryptography.utils.CryptographyDeprecationWarning")
TABLE = "9876543210123456"


class Inputs(random.Random):
    def digits(self, least: int, most: int = 0) -> str:
        return "".join(self.choices("0123456789", k=self.randint(least, most or least)))


@pytest.fixture
def cases(seed, full):
    return [Inputs(seed + number) for number in range(1_000 if full else 25)]


def test_pin_blocks_and_verification_values_agree_with_psec(cases):
    from psec import cvv, des, pin, pinblock

    hsm = MemoryHsm()
    for case in cases:
        tdes_key, aes_key, secret = case.randbytes(24), case.randbytes(32), case.randbytes(16)
        zpk, aes_zpk = hsm.key(tdes_key.hex(), "P0"), hsm.key(aes_key.hex(), "P0", "A")
        digits, pan = case.digits(4, 12), case.digits(13, 19)
        blocks = {
            "01": des.encrypt_tdes_ecb(tdes_key, pinblock.encode_pinblock_iso_0(digits, pan)).hex(),
            "47": des.encrypt_tdes_ecb(tdes_key, pinblock.encode_pinblock_iso_3(digits, pan)).hex(),
        }
        for code, block in blocks.items():
            found = hsm.ask(f"CC{zpk}{aes_zpk}12{block}{code}48{pan};")["target_block"]
            assert pinblock.decipher_pinblock_iso_4(aes_key, bytes.fromhex(found), pan) == digits
        block = pinblock.encipher_pinblock_iso_4(aes_key, digits, pan).hex()
        found = hsm.ask(f"CC{aes_zpk}{zpk}12{block}4847{pan};")["target_block"]
        assert (
            pinblock.decode_pinblock_iso_3(des.decrypt_tdes_ecb(tdes_key, bytes.fromhex(found)), pan)
            == digits
        )
        stored = hsm.ask(f"JE{zpk}{blocks['01']}01{pan[-13:-1]}")["pin"]
        pvv = hsm.ask(f"DG{hsm.key(secret.hex(), 'V2')}{stored}{pan};3")["pvv"]
        assert pvv == pin.generate_visa_pvv(secret, "3", digits[:4], pan)
        offset = hsm.ask(f"DE{hsm.key(secret.hex(), 'V1')}{stored}04{pan};{TABLE}P{pan[:12]}FFFF", "02")[
            "offset"
        ]
        assert offset.rstrip("F") == pin.generate_ibm3624_offset(secret, TABLE, digits, pan, 0, 12, "F")
        expiry, service = case.digits(4), case.digits(3)
        found = hsm.ask(f"CW{hsm.key(secret.hex(), 'C0')}{pan};{expiry}{service}")["cvv"]
        assert found == cvv.generate_cvv(secret, pan, expiry, service)


def test_macs_agree_with_psec(cases):
    from psec import mac

    hsm = MemoryHsm()
    for case in cases:
        key, data, padding = case.randbytes(16), case.randbytes(case.randint(1, 40)), case.randint(1, 3)
        for algorithm, expected in (
            ("1", mac.generate_cbc_mac(key, data, padding)),
            ("3", mac.generate_retail_mac(key[:8], key[8:], data, padding)),
        ):
            block = hsm.key(key.hex(), f"M{algorithm}")
            hsm.ask(f"M8011{algorithm}{padding}FFF{block}{2 * len(data):04X}{data.hex()}{expected.hex()}")


def test_key_blocks_are_exchanged_with_psec_in_both_directions(cases):
    from psec import tr31

    hsm = MemoryHsm()
    for case in cases:
        version = case.choice("ABCD")
        kbpk, key = (
            case.randbytes(case.choice((16, 24, 32) if version == "D" else (16, 24))),
            case.randbytes(16),
        )
        zmk = hsm.key(kbpk.hex(), "K1", "A" if version == "D" else "T")
        header = tr31.Header(version, "P0", "T", "E", "12", "E")
        optional = {"KS": case.digits(1, 300)} if case.random() < 0.5 else {}
        header.blocks.update(optional)
        imported = hsm.ask(f"A6FFF{zmk}R{tr31.wrap(kbpk, header, key)}S")["key"]
        exported = hsm.ask(f"A8FFF{zmk}{imported}R")["exported_key"][1:]
        if len(optional.get("KS", "")) > 251:  # psec cannot read the extended length of X9.143
            assert hsm.clear(imported) == key.hex().upper()
            assert optional["KS"] in exported
            continue
        found, material = tr31.unwrap(kbpk, exported)
        assert material == key
        assert (found.key_usage, found.mode_of_use, found.version_num, found.exportability) == (
            "P0",
            "E",
            "12",
            "E",
        )
        assert dict(found.blocks) == optional


def test_cryptograms_agree_with_pyemv(cases):
    from pyemv import ac, kd

    hsm = MemoryHsm()
    for case in cases:
        issuer, pan, sequence = case.randbytes(16), case.digits(14, 19), case.digits(2)
        atc, number, data, code = (case.randbytes(size) for size in (2, 4, case.randint(1, 60), 2))
        card = kd.derive_icc_mk_a(issuer, pan, sequence)
        session = kd.derive_common_sk(card, atc + bytes(2) + number)
        for scheme, sent, arqc in (
            ("0", data, ac.generate_ac(card, data, ac.PaddingType.VISA)),
            ("1", data + b"\x80", ac.generate_ac(session, data, ac.PaddingType.EMV)),
        ):
            fields = (
                bytes.fromhex((pan + sequence)[-16:])
                + atc
                + number
                + b"%02X%b;%b%b" % (len(sent), sent, arqc, code)
            )
            found = hsm.ask(f"KQ1{scheme}{hsm.key(issuer.hex(), 'E0')}{fields.decode('latin-1')}")["arpc"]
            assert found.encode("latin-1") == ac.generate_arpc_1(card, arqc, code)


@pytest.mark.parametrize("scheme", "0123")
def test_kw_agrees_with_pyemv_in_every_mode(cases, scheme):
    from pyemv import ac, kd

    hsm = MemoryHsm()
    for case in cases[:200]:
        issuer, pan, sequence = case.randbytes(16), case.digits(12, 19), case.digits(2)
        atc, iv, code, csu = (case.randbytes(size) for size in (2, 16, 2, 4))
        data, proprietary = case.randbytes(case.randint(1, 60)), case.randbytes(case.randint(0, 8))
        card_data = packed(pan, sequence)
        if scheme in "02":
            card, fields = kd.derive_icc_mk_a(issuer, pan, sequence), card_data[-8:]
        else:
            card, fields = kd.derive_icc_mk_b(issuer, pan, sequence), b"%02d%b;" % (len(card_data), card_data)
        if scheme in "01":
            tree, height, branch_factor = case.choice(((b"0", 16, 2), (b"1", 8, 4)))
            key, fields = kd.derive_emv2000_tree_sk(card, atc, height, branch_factor, iv), iv + fields + tree
        else:
            key = kd.derive_common_sk(card, atc + bytes(6))
        arqc = ac.generate_ac(key, data, ac.PaddingType.EMV)
        transaction = b"%02X%b\x80;" % (len(data) + 1, data)
        update = b"%b%d%b" % (csu, len(proprietary), proprietary)
        first = ac.generate_arpc_1(key, arqc, code)
        second = ac.generate_arpc_2(key, arqc, csu, proprietary) + csu
        for mode, rest, arpc in (
            ("0", transaction + arqc, b""),
            ("1", transaction + arqc + code, first),
            ("2", arqc + code, first),
            ("3", transaction + arqc + update, second),
            ("4", arqc + update, second),
        ):
            request = (
                f"KW{mode}{scheme}{hsm.key(issuer.hex(), 'E0')}{(fields + atc + rest).decode('latin-1')}"
            )
            assert hsm.ask(request).get("arpc", "").encode("latin-1") == arpc
