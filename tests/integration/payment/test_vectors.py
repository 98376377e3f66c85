"""Published known answers for each algorithm and key type. --vectors adds the complete outside files."""

from __future__ import annotations

from collections import Counter

import pytest

from hsm_pool.partition.payment.crypto import dukpt, emv, macs, pin_blocks, variants, verification_values
from hsm_pool.partition.payment.crypto.ciphers import Algorithm, aes, tdes, to_hex
from hsm_pool.partition.payment.crypto.dukpt import Purpose
from hsm_pool.partition.payment.crypto.key_blocks import Protection
from hsm_pool.partition.payment.crypto.mdc2 import mdc2
from hsm_pool.partition.payment.crypto.pin_blocks import Format, account_digits
from hsm_pool.partition.payment.protocol import messages
from hsm_pool.partition.payment.protocol.commands import COMMANDS
from hsm_pool.partition.payment.protocol.fields import Malformed
from tests.integration.payment import vectors
from tests.integration.payment.hsm import MemoryHsm
from tests.vectors.vector_files import cavp_records, vector_file

h = bytes.fromhex
TEST_KEY = tdes(h("0123456789ABCDEFFEDCBA9876543210"))
AES_BDK = h("FEDCBA9876543210F1F1F1F1F1F1F1F1")
AES_KSN = h("123456789012345600000001")


@pytest.mark.parametrize(
    ("bdk_bytes", "algorithm", "size", "purpose", "expected"),
    [
        (16, Algorithm.AES, 16, Purpose.PIN, "AF8CB133A78F8DC2D1359F18527593FB"),
        (16, Algorithm.AES, 16, Purpose.MAC_GENERATION, "A2DC23DE6FDE0824A2BC321E08E4B8B7"),
        (16, Algorithm.AES, 16, Purpose.DATA_ENCRYPTION, "A35C412EFD41FDB98B69797C02DCD08F"),
        (16, Algorithm.TDES, 16, Purpose.PIN, "630C706D9546E47D4449313F61C4D4AB"),
        (16, Algorithm.TDES, 24, Purpose.PIN, "EA8B3F37EB9B15831167EF2977FD8762D9B5913F35766F6A"),
        (32, Algorithm.AES, 16, Purpose.PIN, "09C9C432966811D6B2C3336BAC1B1202"),
        (
            32,
            Algorithm.AES,
            32,
            Purpose.PIN,
            "8C1AB7BEE973829E30242E0BBBDD4946D540C98FC1B5BDCF94790001A23FD502",
        ),
    ],
)
def test_aes_dukpt(bdk_bytes, algorithm, size, purpose, expected):
    """The first transaction of X9's supplement to X9.24-3, as public test suites quote it."""
    bdk = aes((AES_BDK * 2)[:bdk_bytes])
    assert to_hex(dukpt.working_key(bdk, AES_KSN, purpose, (algorithm, size)).material) == expected


@pytest.mark.parametrize(
    ("counter", "expected"), [(1, "1B9C1845EB993A7A"), (4, "0BC79509D5645DF7"), (5, "5BC0AF22AD87B327")]
)
def test_tdes_dukpt_with_pin_block_format_0(counter, expected):
    """ANSI X9.24-1, annex A.4, as github.com/moov-io/dukpt quotes it."""
    key = dukpt.working_key(TEST_KEY, h(f"FFFF9876543210E0000{counter}"), Purpose.PIN)
    assert to_hex(pin_blocks.encrypt(key, Format.ISO_0, "1234", account_digits("4012345678909"))) == expected


@pytest.mark.parametrize(
    ("key_bytes", "block"),
    [
        (16, "A0088M3TC00E0000BE8AE894906D0B8F6FF555573A3907DC37FF13B12CE1CB8A97A97C8414AE1A8FF9183122"),
        (
            16,
            "B0096M3TC00E0000D578DACC2286C7D10F20DEA88799CA8A2F44E0CC21226A2158D5DC8FD5C78E621327DA956C678808",
        ),
        (
            24,
            "B0096M3TC00E0000C7C6FE86A5DE769C20DCA238C52341378B484D544A9764D43963C3B2824AE56C2D07A565DD3AB342",
        ),
        (24, "C0088M3TC00E000091FA4978279FD9C218BDCBE9CC62F11A182F828406B67AC61B5573748FCF348FD59FA93A"),
    ],
)
def test_tr_31_with_tdes(key_bytes, block):
    """From github.com/knovichikhin/psec."""
    protection = Protection(tdes(h("A" * 16 + "B" * 16 + "C" * 16)[:key_bytes]), block[0])
    assert to_hex(protection.unwrap(block).material) == "C" * 16 + "D" * 16


def test_tr_31_with_aes():
    """From github.com/knovichikhin/psec."""
    protection = Protection(aes(h("88E1AB2A2E3DD38C1FA039A536500CC8A87AB9D62DC92C01058FA79F44657DE6")), "D")
    block = (
        "D0112P0AE00E0000B82679114F470F540165EDFBF7E250FCEA43F810"
        "D215F8D207E2E417C07156A27E8E31DA05F7425509593D03A457DC34"
    )
    assert to_hex(protection.unwrap(block).material) == "3F419E1CB7079442AA37474C2EFBF8B8"


def test_pin_block_formats_3_and_4():
    """From github.com/knovichikhin/psec. The rest of a format 3 block is random."""
    block = pin_blocks.encrypt(TEST_KEY, Format("3"), "1234", account_digits("5555555551234567"))
    assert to_hex(TEST_KEY.decrypt(block)).startswith("341261")
    key = aes(h("00112233445566778899AABBCCDDEEFF"))
    block = h("28B41FDDD29B743E93124BD8E32D921E")
    assert pin_blocks.decrypt(key, Format.ISO_4, block, "1234567890123456789") == "1234"


def test_pin_and_card_verification_values():
    """From github.com/knovichikhin/psec."""
    table = "1234567890123456"
    pan = "1122334455667788"
    assert verification_values.ibm3624_pin(TEST_KEY, table, h(pan), "0000") == "4524"
    assert verification_values.ibm3624_offset(TEST_KEY, table, h(pan), "4524") == "0000"
    assert verification_values.visa_pvv(TEST_KEY, "1", "4524", pan[:-1]) == "8523"
    assert verification_values.cvv(tdes(h("9" * 16 + "8" * 16)), "2" * 16, "3333", "111") == "361"


@pytest.mark.parametrize(
    ("padding", "cbc", "retail"),
    [
        (1, "68D9038F23360DF3", "3DDE5C5511661CBF"),
        (2, "32DC341271ACCD00", "E16941032C3BC7D4"),
        (3, "CDACA53E2DAA5412", "BA90F750EF43F668"),
    ],
)
def test_iso_9797_macs(padding, cbc, retail):
    """From github.com/knovichikhin/psec."""
    message = macs.pad(b"hello world", padding)
    assert to_hex(macs.cbc_mac(tdes(h(vectors.CBC_MAC_KEY)), message)) == cbc
    assert to_hex(macs.retail_mac(tdes(b"A" * 8 + b"B" * 8), message)) == retail


def test_emv_keys_and_cryptograms():
    """From github.com/knovichikhin/pyemv, which compares its results with an HSM's."""
    card = emv.card_key(TEST_KEY, emv.option_a("9901234567890123", "45"))
    session = emv.session_key(card, h("1234567890123456"))
    data = h("0123456789ABCDEF" * 2)
    arqc = emv.arqc(session, data, 2)
    assert to_hex(arqc) == "4B46013359B7A58B"
    assert to_hex(emv.arqc(session, data + b"\x01", 1)) == "2E141C6BC4A20DA8"
    assert to_hex(emv.arpc_method_1(card, arqc, bytes(2))) == "F8C9CECAABD55AD1"
    assert to_hex(emv.arpc_method_2(session, arqc, h("000000001234567890ABCDEF"))) == "4962B76C"
    option_b = emv.card_key(TEST_KEY, emv.option_b(vectors.packed("1234567890123456", "00")))
    assert to_hex(option_b.material) == "154F349D8585CB7F6B0798E9839B10C1"
    tree = emv.tree_session_key(tdes(data), bytes(2), bytes(16), 4)
    assert to_hex(tree.material) == "80BF3145AECB948A5201DAB9EF469875"


@pytest.mark.parametrize(
    ("key_type", "clear", "encrypted", "check_value"),
    [
        ("000", "79CD23809B4FC1C47F9EFB2ADF2A674A", "1BA5185AFCF15A1B274BE1E003B47C2A", "7A5BC7"),
        ("001", "6E08646DBFABB03BB64038CE52A240F7", "858651EC83AFCA668175804F5B7DCD6B", "6543F4"),
    ],
)
def test_keys_under_the_public_variant_lmk(key_type, clear, encrypted, check_value):
    """From github.com/snowch/hsm-guide."""
    assert to_hex(variants.encrypt(variants.lmk_key(key_type), h(clear))) == encrypted
    assert tdes(h(clear)).check_value() == check_value


def test_the_functions_pass_every_applicable_vector(shared_vectors):
    assert dict(vectors.check_functions(shared_vectors)) == {
        "AES DUKPT": 65,
        "CVV": 1,
        "EMV": 142,
        "IBM 3624": 20,
        "MAC": 18,
        "PIN block": 7,
        "PVV": 4,
        "TDES DUKPT": 32,
        "TR-31": 19,
        "variant LMK": 5,
        "not applicable: EMV scripts, CVC3, constructors": 66,
        "not applicable: PIN block format 2": 4,
    }


def test_the_commands_pass_every_vector_that_they_can_carry(shared_vectors):
    assert dict(vectors.check_commands(shared_vectors, MemoryHsm())) == vectors.BY_COMMANDS


def test_m6_passes_the_nist_cmac_vectors():
    hsm, count = MemoryHsm(), 0
    for name in ("aes128", "aes192", "aes256", "3des"):
        for case in cavp_records(vector_file(f"CMAC/nist-800-38b-{name}.txt")):
            material = case.get("KEY") or case["KEY1"] + case["KEY2"] + case["KEY3"]
            key, message = hsm.key(material, "M6", "T" if name == "3des" else "A"), case["MESSAGE"]
            assert (
                hsm.ask(f"M601160FFF{key}{len(message):04X}{message}")["mac"] == case["OUTPUT"][:16].upper()
            )
            count += 1
    assert count == 20


def test_mdc2_gives_the_digest_of_iso_10118_2():
    assert mdc2(b"Now is the time for all ").hex() == "42e50cd224baceba760bdd2bd409281a"


def test_recorded_messages_fit_the_command_table(shared_vectors):
    (recorded,) = (
        value for value in vectors.load(shared_vectors, "payshield-wire").values() if isinstance(value, list)
    )
    texts = [(entry["direction"], bytes.fromhex(entry["hex"])[4:].decode("latin-1")) for entry in recorded]
    outcomes, requests = Counter(), []
    for text in (text for direction, text in texts if direction == "request"):
        try:
            messages.read_request(text, values := {})
            requests.append(values)
            outcomes["request"] += 1
        except Malformed as error:
            outcomes["unsupported" if error.code == "68" else f"{text[:2]} {error.name}"] += 1
    command_of = {messages.response_code(code): code for code in COMMANDS}
    for text in (text for direction, text in texts if direction != "request" and text[:2] in command_of):
        # Requests and responses are not paired, so a response must fit one of its command's requests.
        candidates = [values for values in requests if values["command"] == command_of[text[:2]]]
        outcomes["response" if any(_fits(text, values) for values in candidates) else text] += 1
    assert dict(outcomes) == {
        "request": 77,
        "response": 153,
        "unsupported": 19,
        # These three count hexadecimal data in bytes, unlike all other recorded requests.
        "M0 end": 1,
        "M2 end": 1,
        "M4 end": 1,
        # Two truncated responses, and one that reveals the correct ARQC.
        "A7": 1,
        "A701": 1,
        'KR01\n\x99L" 0`\xc4': 1,
    }


def _fits(response, request):
    try:
        messages.read_response(response, request)
    except Malformed:
        return False
    return True
