"""Short KSNs, keys without a scheme letter, scheme U under a ZMK, and the less common key types."""

from __future__ import annotations

import pytest

from hsm_pool.cli.payment.send_command import explain
from hsm_pool.partition.payment.crypto import dukpt, variants
from hsm_pool.partition.payment.crypto.ciphers import Algorithm, tdes, to_hex, with_odd_parity, xor
from hsm_pool.partition.payment.crypto.keys import Attributes, Key
from tests.integration.payment.hsm import ACCOUNT, PAN, MemoryHsm, iso_0, variant_key
from tests.integration.payment.requests import KEYS, KSN

h = bytes.fromhex
TEST_KEY = "0123456789ABCDEFFEDCBA9876543210"
PIN_KEY = tdes(h(KEYS["P0"]))
BLOCK = iso_0(PIN_KEY, "1234")
BDK, ZPK, ZMK = variant_key(TEST_KEY, "009"), variant_key(KEYS["P0"], "001"), variant_key(KEYS["K1"], "000")
LONG, SHORT = f"A05{KSN}", f"605{KSN[4:]}"


@pytest.fixture
def hsm():
    return MemoryHsm()


def terminal_block(ksn):
    return iso_0(dukpt.working_key(tdes(h(TEST_KEY)), h(ksn), dukpt.Purpose.PIN), "1234")


def without_letter(material, key_type):
    return to_hex(variants.lmk_key(key_type).encrypt(h(material)))


@pytest.mark.parametrize(
    ("descriptor", "length"),
    [("605", 16), ("505", 15), ("502", 12), ("905", 19), ("605", 20), ("000", 20), ("FFF", 20)],
)
def test_a_ksn_has_20_digits_or_the_length_of_its_descriptor(hsm, descriptor, length):
    ksn = f"1234{KSN[4:]}"[-length:]
    request = f"G0{BDK}{ZPK}{descriptor}{ksn}{terminal_block(ksn.rjust(20, 'F'))}0101{ACCOUNT}"
    assert hsm.ask(request)["target_block"] == BLOCK


@pytest.mark.parametrize(
    "template",
    [
        f"CA{variant_key(KEYS['P0'], '002')}*{BDK}{{1}}12{BLOCK}0101{ACCOUNT}",
        f"G0{BDK}*{BDK}{{0}}{{1}}{terminal_block(KSN)}0101{ACCOUNT}",
        f"G0{without_letter(TEST_KEY, '009')}*{BDK}{{0}}{{1}}{terminal_block(KSN)}0101{PAN};",
        f"GW41{BDK}{{0}}0005hello",
        f"M00111009{BDK}{{0}}{'0' * 16}0010{BLOCK}",
        f"M20011009{BDK}{{0}}0010{BLOCK}%01\x19trailer",
        f"M4000011009{BDK}{{0}}009{BDK}{{1}}0010{BLOCK}",
    ],
    ids=lambda template: template[:2],
)
def test_every_dukpt_command_takes_short_and_long_ksns_in_any_combination(hsm, template):
    expected = hsm.ask(template.format(LONG, LONG))
    for ksns in ((SHORT, SHORT), (SHORT, LONG), (LONG, SHORT)):
        assert hsm.ask(template.format(*ksns)) == expected


def test_a_request_that_parses_both_ways_has_a_ksn_of_20_digits(hsm):
    ending = f"{KSN[:16]}00140010{BLOCK}"  # also 16 digits and 0x14 bytes of data
    assert hsm.ask(f"M20011009{BDK}605{ending}") == hsm.ask(f"M20011009{BDK}A05{ending}")


@pytest.mark.parametrize(
    ("request_text", "field", "code"),
    [
        (f"G0{BDK}{ZPK}{SHORT}{BLOCK}0101{ACCOUNT[1:]}", "account", "15"),
        (f"G0{BDK}{ZPK}605{KSN}{BLOCK}3401{ACCOUNT}", "format", "23"),
        (f"CW{'AB' * 16}{PAN};29X2201", "expiry", "15"),
        (f"CW{'AB' * 8}{PAN};2912201", "cvk", "27"),
    ],
    ids=["short KSN", "long KSN", "32 digits", "16 digits"],
)
def test_an_error_names_the_field_of_the_form_that_fits_best(hsm, request_text, field, code):
    found = explain(request_text, hsm.exchange(request_text))
    assert (found["malformed"]["field"], found["error_code"]) == (field, code)


def test_a_cvk_or_pvk_needs_no_scheme_letter(hsm):
    with_letter = variant_key(TEST_KEY, "402")
    for cvk in (with_letter, with_letter[1:], "0A61E674E88C6A7EEABC38C2B2BB492F"):
        assert hsm.ask(f"CW{cvk}4123456789012345;8701101")["cvv"] == "561"
        hsm.ask(f"CY{cvk}5614123456789012345;8701101")
    pvk, pin = without_letter(KEYS["V2"], "002"), hsm.ask(f"JE{ZPK}{BLOCK}01{ACCOUNT}")["pin"]
    pvv = hsm.ask(f"DG{variant_key(KEYS['V2'], '002')}{pin}{ACCOUNT}1")["pvv"]
    assert hsm.ask(f"DG{pvk}{pin}{ACCOUNT}1")["pvv"] == pvv
    hsm.ask(f"EC{ZPK}{pvk}{BLOCK}01{ACCOUNT}1{pvv}")
    hsm.ask(f"CW{pvk}{PAN};2912201", "10")


@pytest.mark.parametrize(
    ("material", "scheme", "constants"),
    [(KEYS["P0"], "U", "A65A"), (KEYS["P0"] + KEYS["V1"][:16], "T", "6ADE2B")],
)
def test_schemes_u_and_t_apply_a_variant_of_the_zmk_to_each_part(hsm, material, scheme, constants):
    zone, clear = h(KEYS["K1"] + KEYS["C0"][:16]), with_odd_parity(h(material))
    zmk, key = variant_key(zone.hex(), "000"), variant_key(material, "001")
    expected = scheme + "".join(
        to_hex(tdes(xor(zone, bytes(8) + bytes([constant]) + bytes(15))).encrypt(clear[8 * n :][:8]))
        for n, constant in enumerate(h(constants))
    )
    assert hsm.ask(f"A8001;0{zmk}{key}{scheme}")["exported_key"] == expected
    assert hsm.ask(f"A6001{zmk}{expected}{scheme}")["key"] == key


@pytest.mark.parametrize("tmk_type", ["002", "80D"])
def test_hc_returns_the_same_key_under_the_tmk_and_the_lmk(hsm, tmk_type):
    tmk = variant_key(KEYS["K1"], tmk_type)
    created = hsm.ask(f"HC{tmk};XU0")
    material = tdes(h(KEYS["K1"])).decrypt(h(created["exported_key"][1:]))
    assert created["key"] == variant_key(material.hex(), "002")
    assert hsm.ask(f"A8002;1{tmk}{created['key']}X")["exported_key"] == created["exported_key"]


@pytest.mark.parametrize(("key_type", "usage"), [("70D", "P0"), ("80D", "K0"), ("30B", "D0"), ("609", "B0")])
def test_a_less_common_key_type_is_generated_exported_and_imported(hsm, key_type, usage):
    created = hsm.ask(f"A01{key_type}U{ZMK}R")
    assert created["exported_key"][6:8] == usage
    assert hsm.ask(f"A6{key_type}{ZMK}{created['exported_key']}U")["key"] == created["key"]
    check_value = hsm.ask(f"BU{key_type[::2]}1{created['key']};001")["check_value"]
    assert check_value == created["check_value"]


def test_separated_key_types_work_only_for_their_purpose(hsm):
    tpk, tmk = variant_key(KEYS["P0"], "70D"), variant_key(KEYS["P0"], "80D")
    assert hsm.ask(f"CA{tpk}{ZPK}12{BLOCK}0101{ACCOUNT}")["target_block"] == BLOCK
    assert hsm.code(f"CA{tmk}{ZPK}12{BLOCK}0101{ACCOUNT}") == hsm.code(f"HC{tpk};XU0") == "10"
    assert hsm.code(f"A8001;0{tmk}{ZPK}X") == hsm.code(f"DG{tpk}12345{ACCOUNT}1") == "10"
    assert hsm.code(f"M0001170D{tpk}0010{BLOCK}") == "04"
    encrypted = hsm.ask(f"M0001130B{variant_key(KEYS['P0'], '30B')}0010{BLOCK}")["output"]
    assert encrypted == to_hex(PIN_KEY.encrypt(h(BLOCK)))


def test_a_bdk_2_uses_the_response_keys_for_what_it_sends(hsm):
    bdk, ksn, data = variant_key(TEST_KEY, "609"), "A05FFFF9876543210E00001", "00174012345678909D987"
    assert hsm.ask(f"GW51{bdk}{ksn}{data}")["mac"] == "20364223"  # ANSI X9.24-1, annex A.4
    hsm.ask(f"GW21{bdk}{ksn}9CCC7817{data}")
    assert hsm.ask(f"M20011609{bdk}{ksn}0010{BLOCK}") == hsm.ask(f"M20011009{BDK}{ksn}0010{BLOCK}")
    variant = xor(dukpt.transaction_key(tdes(h(TEST_KEY)), h(ksn[3:])).material, h("000000FF00000000" * 2))
    expected = tdes(tdes(variant).encrypt(variant)).encrypt(h(BLOCK))
    assert hsm.ask(f"M00011609{bdk}{ksn}0010{BLOCK}")["output"] == to_hex(expected)
    assert hsm.ask(f"G0{bdk}{ZPK}{LONG}{terminal_block(KSN)}0101{ACCOUNT}")["target_block"] == BLOCK
    assert hsm.ask(f"A0A302U02{bdk}{KSN[:15]}") == hsm.ask(f"A0A302U01{BDK}{KSN[:15]}")


def test_a_long_optional_block_is_written_as_in_x9_143_and_read_in_both_forms(hsm):
    blocks = (("KS", "1" * 252),)
    stored = hsm.lmk.encrypt_key(Key(Algorithm.TDES, h(KEYS["P0"]), Attributes("P0", optional_blocks=blocks)))
    assert stored[17:27] == "KS00040106"
    earlier = (
        f"S10368P0TN00N0200KS00020106{'1' * 252}PB0A000000"
        "79CADBDD0DD71B6FF68500CD224DAAD8F2C742257E5A9D907C4D2B9DBCE62E0D9EC836C5B5588860"
    )
    for block in (stored, earlier):
        key = hsm.lmk.decrypt_key(block, "FFF")
        assert (to_hex(key.material), key.attributes.optional_blocks) == (KEYS["P0"], blocks)
