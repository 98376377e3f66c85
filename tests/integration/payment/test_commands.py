"""What each host command does, and what it rejects."""

from __future__ import annotations

import dataclasses
import random

import pytest
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import padding

from hsm_pool.cli.payment.send_command import explain
from hsm_pool.partition.payment.crypto.ciphers import Algorithm, tdes, to_hex
from hsm_pool.partition.payment.crypto.key_blocks import Protection
from hsm_pool.partition.payment.crypto.keys import Attributes, Key
from hsm_pool.partition.payment.handlers.dispatch import HANDLERS
from hsm_pool.partition.payment.lmks import KeyBlockLmk, VariantLmk
from hsm_pool.partition.payment.protocol.commands import COMMANDS
from tests.integration.payment.hsm import ACCOUNT, PAN, TABLE, MemoryHsm, iso_0, raw, variant_key
from tests.integration.payment.requests import KEYS, KSN, valid_requests

PIN_KEY = tdes(bytes.fromhex(KEYS["P0"]))
BLOCK = iso_0(PIN_KEY, "1234")
AES_KEY = "00112233445566778899AABBCCDDEEFF"
_KEYS = MemoryHsm()
ZMK, ZPK, IBM, VISA, CVK, BDK, ISSUER, DEK, MAK = (
    _KEYS.key(key, usage, exportability="S") for usage, key in KEYS.items()
)
VARIANT_ZPK, VARIANT_TMK = variant_key(KEYS["P0"], "001"), variant_key(KEYS["K1"], "002")


@pytest.fixture
def hsm():
    return MemoryHsm()


def tr31(material, usage="P0", **attributes):
    key = Key(Algorithm.TDES, bytes.fromhex(material), Attributes(usage, **attributes))
    return "R" + Protection(tdes(bytes.fromhex(KEYS["K1"])), "B").wrap(key)


def ibm_request(table):
    return f"EE{IBM}0000FFFFFFFF04{ACCOUNT}{table}1234567890N1"


def test_every_command_has_a_handler_and_succeeds_with_the_described_response(hsm):
    requests = valid_requests(hsm)
    assert {request[:2] for request in requests} | {"BW"} == set(COMMANDS) == set(HANDLERS)
    for request in requests:
        hsm.ask(request, "02" if request[:2] in ("DA", "DE", "EA", "EE") else "00")


@pytest.mark.slow
def test_mutated_requests_get_a_response_that_the_table_describes(hsm, seed, full):
    chance = random.Random(seed)
    requests = [request for request in valid_requests(hsm) if not request.startswith("EI")]
    for _ in range(100_000 if full else 3_000):
        request = chance.choice(requests)
        at = chance.randrange(2, len(request) + 1)
        inserted = chance.choice(["", chance.choice("0123456789ABFSUTRX;#%&!~*"), chr(chance.randrange(256))])
        mutated = request[:at] + inserted + request[at + chance.choice((0, 1, 1, 1, 8, 999)) :]
        explain(mutated, hsm.exchange(mutated))


REJECTIONS = {
    "clear PIN in": (f"BA1234FFF{ACCOUNT}", "68"),
    "clear PIN out": (f"NG{ACCOUNT}12345", "68"),
    "PIN printing": ("PEA", "68"),
    "unconfirmed command": ("KU00", "68"),
    "cloud-based session key": (f"KW04{ISSUER}", "68"),
    "wrong ARQC under a session key": (f"KW12{ISSUER}{'0' * 10}08purchase;{'0' * 10}", "01"),
    "wrong ARQC before method 2": (f"KW32{ISSUER}{'0' * 10}08purchase;{'0' * 13}", "01"),
    "ARPC from a PIN key": (f"KW22{ZPK}{'0' * 20}", "A6"),
    "single-length terminal key": (f"HC{VARIANT_TMK}", "27"),
    "terminal key under a ZPK": (f"HC{VARIANT_ZPK};XU0", "10"),
    "terminal key under a weaker TMK": (f"HC{VARIANT_TMK};YT0", "BB"),
    "terminal key as a key block": (f"HC{ZMK};RS0", "26"),
    "zone key as terminal master key": (f"A8FFF;1{_KEYS.key(KEYS['K1'], '52')}{ZPK}R", "A6"),
    "decrypt-only TMK": (f"A8FFF;1{_KEYS.key(KEYS['K1'], '51', mode='D')}{ZPK}R", "A8"),
    "scheme U without a block": (f"A8FFF{ZMK}{_KEYS.key(KEYS['P0'], 'P0', exportability='E')}U", "AA"),
    "scheme T for double length": (f"A8FFF{ZMK}{ZPK}T", "27"),
    "user storage": (f"CWK001{PAN};2912201", "68"),
    "ARPC without an ARQC": (f"KQ20{ISSUER}", "68"),
    "wrong ARQC": (f"KQ10{ISSUER}{'0' * 14}08purchase;{'0' * 10}", "01"),
    "wrong CVV": (f"CY{CVK}000{PAN};2912201", "01"),
    "wrong MAC": (f"M802131FFF{MAK}0005hello{'0' * 16}", "01"),
    "wrong DUKPT MAC": (f"GW11{BDK}A05{KSN}{'0' * 16}0005hello", "01"),
    "wrong PIN": (f"EC{ZPK}{VISA}{BLOCK}01{ACCOUNT}10000", "01"),
    "format 0 to 1": (f"CC{ZPK}{ZPK}12{BLOCK}0105{ACCOUNT}", "23"),
    "format 3 to 1": (f"CA{ZPK}{ZPK}12{BLOCK}4705{ACCOUNT}", "23"),
    "format 4 to 1": (f"CC{_KEYS.key(AES_KEY, 'P0', 'A')}{ZPK}12{BLOCK * 2}4805{PAN};", "23"),
    "LMK to format 1": (f"JG{ZPK}05{ACCOUNT}{_KEYS.lmk.encrypt_pin('1234', ACCOUNT)}", "23"),
    "format 2": (f"CC{ZPK}{ZPK}12{BLOCK}0134{ACCOUNT}", "23"),
    "format 4 under TDES": (f"CC{ZPK}{ZPK}12{BLOCK}0148{PAN};", "23"),
    "changed account": (f"CC{ZPK}{ZPK}12{BLOCK}0101{ACCOUNT};{'1' * 12}", "22"),
    "another account's PIN": (f"JG{ZPK}01{'1' * 12}{_KEYS.lmk.encrypt_pin('1234', ACCOUNT)}", "14"),
    "another account's block": (f"CC{ZPK}{ZPK}12{BLOCK}0101{'1' * 12}", "20"),
    "long PIN": (f"CC{ZPK}{ZPK}04{iso_0(PIN_KEY, '12345')}0101{ACCOUNT}", "24"),
    "single-length key": (f"CW{'AB' * 8}{PAN};2912201", "27"),
    "single-length scheme": ("A00001Z", "27"),
    "single-length import": (f"A6FFF{ZMK}{tr31('0123456789ABCDEF')}S", "27"),
    "equal halves": (f"A6FFF{ZMK}{tr31('0123456789ABCDEF' * 2)}S", "75"),
    "halves that differ in parity": (f"A6FFF{ZMK}{tr31('0123456789ABCDEF0023456789ABCDEF')}S", "75"),
    "usage": (f"CW{ZPK}{PAN};2912201", "A6"),
    "PIN key for data": (f"M20011FFF{ZPK}0010{BLOCK}", "A6"),
    "Visa PVK for IBM 3624": (ibm_request(TABLE).replace(IBM, VISA), "A6"),
    "MAC key of another algorithm": (f"M602111FFF{MAK}0005hello", "A6"),
    "usage changed at import": (f"A6FFF{ZMK}{tr31(KEYS['P0'])}S#D000", "A6"),
    "terminal key as zone key": (f"JE{_KEYS.key(KEYS['P0'], '71')}{BLOCK}01{ACCOUNT}", "A6"),
    "mode of use": (f"CW{_KEYS.key(KEYS['C0'], 'C0', mode='V')}{PAN};2912201", "A8"),
    "encrypt-only PIN key": (f"JE{_KEYS.key(KEYS['P0'], 'P0', mode='E')}{BLOCK}01{ACCOUNT}", "A8"),
    "component as key": (f"CW{_KEYS.key(KEYS['C0'], 'C0', version='c1')}{PAN};2912201", "A9"),
    "key as component": (f"A42FFFS{ZPK}{ZPK}", "A9"),
    "repeated component": (f"A42FFFS{_KEYS.key(KEYS['P0'], 'P0', version='c1') * 2}", "B5"),
    "not exportable": (f"A8FFF{ZMK}{_KEYS.key(KEYS['P0'], 'P0')}R", "AA"),
    "exportable only in a block": (f"A8FFF{ZMK}{_KEYS.key(KEYS['P0'], 'P0', exportability='E')}X", "AA"),
    "widened exportability": (f"A8FFF{ZMK}{_KEYS.key(KEYS['P0'], 'P0', exportability='E')}R&S", "AA"),
    "restriction without a block": (f"A8FFF{ZMK}{ZPK}X&N", "AA"),
    "AES under TDES": (f"A8FFF{ZMK}{_KEYS.key(AES_KEY, 'P0', 'A', exportability='E')}R", "BB"),
    "triple under double length": (f"A01FFFS{ZMK}R#P0T3B00E00", "BB"),
    "writing version A": (f"A8FFF{ZMK}{ZPK}R!A", "26"),
    "proprietary optional block": (f"A6FFF{ZMK}{tr31(KEYS['P0'], optional_blocks=(('04', 'x'),))}S", "AC"),
    "edited header": (f"JE{DEK.replace('D0', 'P0', 1)}{BLOCK}01{ACCOUNT}", "A4"),
    "table with 7 digits": (ibm_request("0123456012345601"), "25"),
    "table with a digit 5 times": (ibm_request("0000012345678912"), "25"),
    "unknown LMK": ("NC%07", "13"),
    "two LMKs": (f"CC{ZPK}{_KEYS.ask('A00FFFS%02#P0T2B00E00')['key']}12{BLOCK}0101{ACCOUNT}", "A2"),
    "another LMK than named": (f"CW{CVK}{PAN};2912201%02", "A2"),
    "two schemes": (f"CC{ZPK}{VARIANT_ZPK}12{BLOCK}0101{ACCOUNT}", "A1"),
    "variant key with bad parity": (f"CWU{'1F' * 16}{PAN};2912201", "10"),
    "partial block": (f"M00021FFF{DEK}0005hello", "80"),
    "small RSA key": ("EI2051202", "76"),
    "no old LMK": (f"BWFFF{ZPK}", "13"),
}


@pytest.mark.parametrize("case", REJECTIONS)
def test_a_rejection_has_its_code_and_no_data(hsm, case):
    request, code = REJECTIONS[case]
    assert hsm.exchange(request)[2:] == code


def test_a_live_lmk_rejects_what_only_tests_may_use():
    live = MemoryHsm(test=False)
    assert live.code(f"A8FFF{ZMK}{ZPK}X") == live.code(f"A6FFF{ZMK}X{'AB' * 16}S#P0B00E00") == "26"
    assert live.code(f"A8FFF{ZMK}{ZPK}U") == live.code(f"A6FFF{ZMK}U{'AB' * 16}S#P0B00E00") == "26"
    assert live.code(f"CW{'AB' * 16}{PAN};2912201") == live.code(f"HC{VARIANT_TMK};XU0") == "13"
    assert live.code(ibm_request(TABLE)) == live.code(ibm_request("L" + "AB" * 16)) == "25"
    assert live.code(ibm_request(live.lmk.encrypt_table(TABLE))) == "02"
    assert live.code("A00001U") == live.code(f"BU011{VARIANT_ZPK}") == "13"
    assert live.ask(f"BUFFF{ZPK};FFF;000")["check_value"] == PIN_KEY.check_value() + "0" * 10


@pytest.mark.parametrize(
    ("activity", "other_kind", "request_text"),
    [
        ("generate.ZMK", "generate.ZPK", "A00FFFS#52T2B00E00"),
        ("generate.ZMK", "generate.TMK", "A00000U"),
        ("generate.TMK", "generate.ZMK", "A0080DU"),
        ("export.TPK", "export.ZPK", f"HC{VARIANT_TMK};XU0"),
        ("export.TPK", "export.TMK", f"A870D;1{VARIANT_TMK}{variant_key(KEYS['P0'], '70D')}U"),
        ("export.ZPK", "export.CVK", f"A01FFFS{ZMK}R#P0T2B00E00"),
        ("export.ZPK", "import.ZPK", f"A8FFF{ZMK}{ZPK}R"),
        ("import.ZPK", "import.ZMK", f"A6FFF{ZMK}{tr31(KEYS['P0'])}S"),
        (
            "form.ZPK",
            "form.ZMK",
            "A42FFFS" + "".join(_KEYS.key(KEYS[n], "P0", version="c1") for n in ("V1", "V2")),
        ),
    ],
    ids=["A0", "A0 variant", "A0 80D", "HC", "A8 70D", "A0 export", "A8", "A6", "A4"],
)
def test_key_management_needs_an_unexpired_activity(activity, other_kind, request_text):
    assert (
        MemoryHsm(activities=()).code(request_text)
        == MemoryHsm(activities=(other_kind,)).code(request_text)
        == "17"
    )
    hsm = MemoryHsm(activities=(activity,))
    hsm.ask(request_text)
    hsm.now_ms = 1_000
    hsm.ask(request_text, "17")


def test_too_many_wrong_pins_block_verification_until_a_reset():
    hsm = MemoryHsm(failures_max=2)
    stored = hsm.lmk.encrypt_pin("1234", ACCOUNT)
    right, wrong = (f"BE{ZPK}{iso_0(PIN_KEY, pin)}01{ACCOUNT}{stored}" for pin in ("1234", "4321"))
    assert [hsm.code(wrong), hsm.code(wrong)] == ["01", "01"]
    hsm.now_ms = 60_000
    assert [hsm.code(request) for request in (wrong, wrong, right, wrong, right)] == [
        "01",
        "01",
        "00",
        "39",
        "39",
    ]
    hsm.now_ms = 600_000
    assert (hsm.code(right), hsm.ask("JK")["fraud_detected"]) == ("39", "1")
    hsm.state = dataclasses.replace(hsm.state, fraud_reset="ceremony")
    hsm.ask(right)
    assert [hsm.code(wrong) for _ in range(3)] == ["01", "01", "39"]
    hsm.state = dataclasses.replace(hsm.state, fraud_reset="")  # as after a restore, which needs no officers
    hsm.ask(right, "39")


def test_format_1_translates_to_every_format(hsm):
    block = to_hex(PIN_KEY.encrypt(bytes.fromhex("1412340F9E8D7C6B")))
    assert hsm.ask(f"CA{ZPK}{ZPK}12{block}0501{ACCOUNT}")["target_block"] == BLOCK
    same = hsm.ask(f"CA{ZPK}{ZPK}12{block}0505{ACCOUNT}")["target_block"]
    assert PIN_KEY.decrypt(bytes.fromhex(same)).hex().startswith("141234")


def test_a_pin_is_issued_and_verified_under_the_variant_lmk(hsm):
    pvk, pin = hsm.ask("A00002U")["key"], hsm.ask(f"JA{ACCOUNT}06%01")["pin"]
    assert len(pin) == 7
    pvv = hsm.ask(f"DG{pvk}{pin}{ACCOUNT}1")["pvv"]
    block = hsm.ask(f"JG{VARIANT_ZPK}01{ACCOUNT}{pin}")["pin_block"]
    hsm.ask(f"EC{VARIANT_ZPK}{pvk}{block}01{ACCOUNT}1{pvv}")
    assert hsm.ask(f"JE{VARIANT_ZPK}{block}01{ACCOUNT}")["pin"] == pin


@pytest.mark.parametrize(
    ("algorithm", "pad", "cipher"), [("1", "1", "A"), ("3", "2", "T"), ("6", "0", "A"), ("6", "0", "T")]
)
def test_a_mac_in_parts_equals_the_mac_of_the_whole(hsm, algorithm, pad, cipher):
    fields = f"21{algorithm}{pad}FFF{hsm.key(KEYS['M3'], f'M{algorithm}', cipher)}"
    state = hsm.ask(f"M61{fields}0010{'a' * 16}")["next_iv"]
    state = hsm.ask(f"M62{fields}{state}0020{'b' * 32}")["next_iv"]
    whole = hsm.ask(f"M60{fields}0045{'a' * 16}{'b' * 32}{'c' * 21}")["mac"]
    hsm.ask(f"M83{fields}{state}0015{'c' * 21}{whole}")


def test_another_key_cannot_reveal_the_mac_of_a_verify_only_key(hsm):
    verify_only, known = hsm.key(KEYS["M3"], "M1", mode="V"), hsm.key(KEYS["P0"], "M1")
    state = hsm.ask(f"M812110FFF{verify_only}0008transfer")["next_iv"]
    continued = hsm.ask(f"M631110FFF{known}{state}0010{'0' * 16}")["mac"]
    revealed = to_hex(PIN_KEY.decrypt(bytes.fromhex(continued)))
    hsm.ask(f"M802110FFF{verify_only}0008transfer{revealed}", "01")


@pytest.mark.parametrize("mode", ["01", "02", "03"])
def test_data_encrypted_in_parts_decrypts_as_a_whole(hsm, mode):
    start, iv = f"{mode}21FFF{DEK}", "0123456789ABCDEF"
    first = hsm.ask(f"M0{start}{iv}0008{PAN[:8]}")
    second = hsm.ask(f"M0{start}{first['next_iv']}0008{PAN[8:]}")
    other = hsm.key(AES_KEY, "D0", "A")
    moved = hsm.ask(f"M4{mode}0011FFF{DEK}FFF{other}{iv}0020{first['output']}{second['output']}")["output"]
    assert hsm.ask(f"M20012FFF{other}0020{moved}")["output"] == PAN


def test_dukpt_gives_the_initial_key_and_mac_of_x9_24(hsm):
    bdk = hsm.key("0123456789ABCDEFFEDCBA9876543210", "B0")
    assert (
        hsm.clear(hsm.ask(f"A0AFFFS01{bdk}{KSN[:15]}#B1T2X00E00")["key"])
        == "6AC292FAA1315B4D858AB3A3D7D5933A"
    )
    assert hsm.ask(f"GW51{bdk}A05FFFF9876543210E0000100174012345678909D987")["mac"] == "9CCC7817"


def test_an_import_corrects_the_parity_with_a_warning(hsm):
    wrapped = to_hex(tdes(bytes.fromhex(KEYS["K1"])).encrypt(bytes.fromhex(AES_KEY)))
    assert (
        hsm.clear(hsm.ask(f"A6FFF{ZMK}X{wrapped}S#P0B00E00", "01")["key"])
        == "01102332455467768998ABBACDDCEFFE"
    )


def test_bw_moves_keys_from_either_kind_of_old_lmk(hsm):
    new = {f"0{number}": KeyBlockLmk(number, bytes([number + 7] * 32), test=True) for number in (0, 1)}
    variant_check_value = hsm.ask(f"BU011{VARIANT_ZPK};001")["check_value"]
    hsm.state = dataclasses.replace(hsm.state, current=new, old={"00": hsm.lmk, "01": VariantLmk(1)})
    hsm.ask(f"BUFFF{ZPK}", "A4")
    moved = hsm.ask(f"BWFFF{ZPK};FFF")["new_key"]
    assert (moved[:17], hsm.ask(f"BUFFF{moved}")["check_value"]) == (ZPK[:17], PIN_KEY.check_value())
    hsm.ask(f"BW011{VARIANT_ZPK}#D0B00E00", "A6")
    moved = hsm.ask(f"BW011{VARIANT_ZPK}#72B00E00")["new_key"]
    assert hsm.ask(f"BUFFF{moved}")["check_value"] == variant_check_value


def test_rsa_signatures_verify_with_openssl_and_with_ey(hsm):
    pair = hsm.ask("EI0204802#0000")
    signature = hsm.ask(f"EW0701040004data;99FFFF{pair['private_key']}")["signature"]
    public = serialization.load_der_public_key(pair["public_key"].encode("latin-1"))
    public.verify(signature.encode("latin-1"), b"data", padding.PKCS1v15(), hashes.SHA384())
    key = hsm.ask(f"EO02{pair['public_key']}")["key"]
    assert [hsm.code(f"EY0701010256{signature};0004{data};{key}") for data in ("data", "Data")] == [
        "00",
        "01",
    ]
    hsm.ask(f"EW0701040004data;99FFFF{key}", "A6")
    assert len(hsm.ask("EI0102401")["public_key"]) == len(hsm.ask("EI0102402")["public_key"]) - 1


@pytest.mark.parametrize(
    ("request_text", "field", "offset"),
    [
        (f"CW{CVK}{PAN};29X2201", "expiry", 2 + len(CVK) + 17),
        (f"CW{CVK[:-1]}", "cvk", 2),
        ("A00FFFS", "attributes_delimiter", 7),
        ("NCX", "end", 2),
        (raw("0001"), "command", 0),
    ],
    ids=lambda value: str(value)[:4].encode("unicode_escape").decode(),
)
def test_send_names_the_field_and_offset_of_error_15(hsm, request_text, field, offset):
    found = explain(request_text, hsm.exchange(request_text))
    assert (found["error_code"], found["malformed"]["field"], found["malformed"]["offset"]) == (
        "15",
        field,
        offset,
    )
