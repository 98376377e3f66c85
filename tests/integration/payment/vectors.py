"""Checks of the public vectors. ``check_functions`` calls the library, and ``check_commands`` an HSM.

Both return how many vectors of each kind they checked, so that a test notices if one is left out.
"""

from __future__ import annotations

import json
from collections import Counter
from pathlib import Path
from typing import Any

from hsm_pool.partition.payment.crypto import dukpt, emv, macs, pin_blocks, variants, verification_values
from hsm_pool.partition.payment.crypto.ciphers import Algorithm, CipherKey, aes, tdes, to_hex
from hsm_pool.partition.payment.crypto.dukpt import Purpose
from hsm_pool.partition.payment.crypto.key_blocks import Protection
from hsm_pool.partition.payment.crypto.pin_blocks import Format, account_digits
from tests.integration.payment.hsm import Hsm, iso_0, raw

h = bytes.fromhex
ZPK = "0123456789ABCDEFFEDCBA9876543210"
CBC_MAC_KEY = "A" * 16 + "B" * 16
"""The key of psec's CBC MAC cases, which the vector file omits."""
BY_COMMANDS = {
    "AES DUKPT": 26,
    "CVV": 1,
    "EMV": 14,
    "IBM 3624": 20,
    "MAC": 9,
    "PVV": 4,
    "TDES DUKPT": 32,
    "TR-31": 19,
    "variant LMK": 5,
}
"""How many vectors :func:`check_commands` checks."""
_AES_SIZES = {
    "2TDEA": (Algorithm.TDES, 16),
    "3TDEA": (Algorithm.TDES, 24),
    "AES128": (Algorithm.AES, 16),
    "AES256": (Algorithm.AES, 32),
}
_AES_PURPOSES = {
    "pin_encryption": Purpose.PIN,
    "mac_generation": Purpose.MAC_GENERATION,
    "mac_verification": Purpose.MAC_VERIFICATION,
    "data_encrypt": Purpose.DATA_ENCRYPTION,
    "data_decrypt": Purpose.DATA_DECRYPTION,
    "key_encryption": Purpose.KEY_ENCRYPTION,
}


def load(directory: Path, name: str) -> dict[str, Any]:
    return json.loads((directory / "payment" / f"{name}.json").read_text())


def _validation_data(case: dict[str, Any]) -> str:
    return case["pan"][case["pan_verify_offset"] :][: case["pan_verify_length"]].ljust(16, case["pan_pad"])


def check_functions(directory: Path) -> Counter[str]:
    counts = _pins_cards_and_macs(load(directory, "pin-card-mac")) + _emv(load(directory, "emv"))
    for case in load(directory, "tr31")["cases"]:
        version = case["key_block"][0]
        protection = Protection((aes if version == "D" else tdes)(h(case["kbpk"])), version)
        assert to_hex(protection.unwrap(case["key_block"]).material) == case["key"]
        counts["TR-31"] += 1
    file = load(directory, "dukpt-tdes")
    for case in file["cases"]:
        bdk, ksn = tdes(h(file["bdk"])), h(case["ksn"])
        assert to_hex(dukpt.initial_key(bdk, ksn).material) == file["initial_key"]
        assert to_hex(dukpt.transaction_key(bdk, ksn).material) == case["transaction_key"]
        key = dukpt.working_key(bdk, ksn, Purpose.PIN)
        block = pin_blocks.encrypt(key, Format.ISO_0, file["pin"], account_digits(file["pan"]))
        assert to_hex(block) == case["encrypted_pin_block"]
        counts["TDES DUKPT"] += 1
    file = load(directory, "dukpt-aes")
    for case in file["cases"]:
        bdk, ksn = aes(h(case["bdk"])), h(file["initial_key_id"]) + case["counter"].to_bytes(4)
        assert to_hex(dukpt.initial_key(bdk, ksn).material) == case["initial_key"]
        assert to_hex(dukpt.transaction_key(bdk, ksn).material) == case["derivation_key"]
        for name, purpose in _AES_PURPOSES.items():
            key = dukpt.working_key(bdk, ksn, purpose, _AES_SIZES[case["working_key_type"]])
            assert to_hex(key.material) == case[name]
        counts["AES DUKPT"] += 1
    for case in file["format_4"]:
        found = pin_blocks.decrypt(
            aes(h(case["key"])), Format.ISO_4, h(case["encrypted_pin_block"]), case["pan"]
        )
        assert found == case["pin"]
        counts["PIN block"] += 1
    for case in load(directory, "lmk-variant")["cases"]:
        encrypted = variants.encrypt(variants.lmk_key(case["key_type"]), h(case["clear"]))
        assert "U" + to_hex(encrypted) == case["under_lmk"]
        assert tdes(h(case["clear"])).check_value() == case["kcv"]
        counts["variant LMK"] += 1
    return counts


def _pins_cards_and_macs(file: dict[str, Any]) -> Counter[str]:
    counts: Counter[str] = Counter({"not applicable: PIN block format 2": len(file["pin_block_iso_2"])})
    key = tdes(h(ZPK))
    for block_format, name in (("0", "pin_block_iso_0"), ("3", "pin_block_iso_3_without_its_random_fill")):
        for case in file[name]:
            block = pin_blocks.encrypt(key, Format(block_format), case["pin"], account_digits(case["pan"]))
            assert to_hex(key.decrypt(block)).startswith(case["pin_block"])
            counts["PIN block"] += 1
    for case in file["pan_field_iso_4"]:
        assert to_hex(pin_blocks.pan_field(case["pan"])) == case["pan_field"]
        counts["PIN block"] += 1
    for case in file["pin_block_iso_4_random_fill_ff"]:
        assert (
            pin_blocks.decrypt(aes(h(case["key"])), Format.ISO_4, h(case["pin_block"]), case["pan"])
            == case["pin"]
        )
        counts["PIN block"] += 1
    pvk = tdes(h(file["ibm3624_pvk"]))
    for name, function, given, result in (
        ("ibm3624_pin", verification_values.ibm3624_pin, "offset", "result_pin"),
        ("ibm3624_offset", verification_values.ibm3624_offset, "pin", "result_offset"),
    ):
        for case in file[name]:
            assert (
                function(pvk, case["conversion_table"], h(_validation_data(case)), case[given])
                == case[result]
            )
            counts["IBM 3624"] += 1
    for case in file["visa_pvv"]:
        pvv = verification_values.visa_pvv(
            tdes(h(file["visa_pvk"])), case["pvki"], case["pin"], case["pan"][:-1]
        )
        assert pvv == case["result_pvv"]
        counts["PVV"] += 1
    for case in file["cvv"]:
        cvv = verification_values.cvv(tdes(h(case["cvk"])), case["pan"], case["expiry"], case["service_code"])
        assert cvv == case["cvv"]
        counts["CVV"] += 1
    retail_key = h(file["mac_key"][:16] + file["mac_key_2"][:16])
    for name, function, material in (
        ("cbc_mac", macs.cbc_mac, h(CBC_MAC_KEY)),
        ("retail_mac", macs.retail_mac, retail_key),
    ):
        for case in file[name]:
            mac = function(tdes(material), macs.pad(h(file["mac_message"]), case["padding"]))
            assert to_hex(mac[: case["length"]]) == case["result"]
            counts["MAC"] += 1
    return counts


def _emv(file: dict[str, Any]) -> Counter[str]:
    counts: Counter[str] = Counter()
    for case in file["cases"]:
        known: dict[str, str] = {}
        for step in case["steps"]:
            known |= step["in"]
            found = _emv_step(step["call"], step["in"]) or _scheme_step(step["call"], known)
            if found:
                assert to_hex(found) == step["out"], (case["test"], step["call"])
            counts["EMV" if found else "not applicable: EMV scripts, CVC3, constructors"] += 1
    return counts


def packed(pan: str, sequence_number: str) -> bytes:
    """Return the card data that a host sends for derivation option B."""
    return h(("0" * (len(pan) % 2) + pan + sequence_number).zfill(16))


def _emv_step(call: str, given: dict[str, str]) -> bytes | None:
    match call:
        case "kd.derive_icc_mk_a" | "kd.derive_icc_mk_b":
            card = given["pan"], given.get("psn") or "00"
            data = emv.option_a(*card) if call.endswith("a") else emv.option_b(packed(*card))
            return emv.card_key(tdes(h(given["iss_mk"])), data).material
        case "kd.derive_emv2000_tree_sk":
            tree = h(given["atc"]), h(given["iv"]), int(given["branch_factor"])
            return emv.tree_session_key(tdes(h(given["icc_mk"])), *tree).material
        case "kd.derive_common_sk":
            return emv.session_key(tdes(h(given["icc_mk"])), h(given["r"])).material
        case "ac.generate_ac":
            padding = 1 if given.get("padding_type") == "VISA" else 2
            return emv.arqc(tdes(h(given["sk_ac"])), h(given["data"]), padding)
        case "ac.generate_arpc_1":
            return emv.arpc_method_1(tdes(h(given["sk_ac"])), h(given["arqc"]), h(given["arpc_rc"]))
        case "ac.generate_arpc_2":
            update = h(given["csu"] + (given.get("prop_auth_data") or ""))
            return emv.arpc_method_2(tdes(h(given["sk_ac"])), h(given["arqc"]), update)
    return None


def _transaction_data(known: dict[str, str]) -> str:
    tags = ("9f02", "9f03", "9f1a", "95", "5f2a", "9a", "9c", "9f37", "82", "9f36", "9f10")
    return "".join(known.get(name, "") for name in (*(f"tag_{tag}" for tag in tags), "cvr", "counters"))


def _scheme_step(call: str, known: dict[str, str]) -> bytes | None:
    """Compute a card scheme's cryptogram, whose number selects the session key and the padding."""
    if not call.startswith("cvn.") or not call.endswith((".generate_ac", ".generate_arpc")):
        return None
    number = call.split(".")[1].rpartition("CVN")[2]
    card = key = emv.card_key(tdes(h(known["iss_mk_ac"])), emv.option_a(known["pan"], known["psn"]))
    if number in ("16", "17", "133"):
        key = emv.session_key(card, h(known["tag_9f36"] + "0000" + known["tag_9f37"]))
    elif number != "10":
        key = emv.session_key(card, h(known["tag_9f36"]) + bytes(6))
    if call.endswith("_ac"):
        return emv.arqc(key, h(_transaction_data(known)), 1 if number == "10" else 2)
    if "csu" in known:
        return emv.arpc_method_2(key, h(known["tag_9f26"]), h(known["csu"]))
    return emv.arpc_method_1(
        card if number in ("16", "17") else key, h(known["tag_9f26"]), h(known["arpc_rc"])
    )


def check_commands(directory: Path, hsm: Hsm) -> Counter[str]:
    """Check the vectors that a host command can carry. The HSM needs the variant LMK and all activities."""
    counts = _dukpt_commands(directory, hsm) + _card_commands(directory, hsm)
    counts += _session_key_commands(directory, hsm)
    for case in load(directory, "tr31")["cases"]:
        block = case["key_block"]
        request = f"A6FFF{hsm.key(case['kbpk'], 'K1', 'A' if block[0] == 'D' else 'T')}R{block}S"
        if len(case["key"]) == 16:
            hsm.ask(request, "27")
        else:
            assert hsm.clear(hsm.ask(request)["key"]) == case["key"]
        counts["TR-31"] += 1
    cases = load(directory, "lmk-variant")["cases"]
    for case in cases:
        key, key_type = case["under_lmk"], case["key_type"]
        assert hsm.ask(f"BUFF1{key};{key_type};001")["check_value"] == case["kcv"]
        if parts := case.get("formed_from"):
            assert hsm.ask(f"A43000U{''.join(cases[n]['under_lmk'] for n in parts)}")["key"] == key
        if "zmk" in case:
            zmk = cases[case["zmk"]]["under_lmk"]
            assert hsm.ask(f"A8{key_type}{zmk}{key}X")["exported_key"] == case["under_zmk"]
            assert hsm.ask(f"A6{key_type}{zmk}{case['under_zmk']}U")["key"] == key
        counts["variant LMK"] += 1
    return counts


def _dukpt_commands(directory: Path, hsm: Hsm) -> Counter[str]:
    counts: Counter[str] = Counter()
    zpk, file = hsm.key(ZPK, "P0"), load(directory, "dukpt-tdes")
    account = account_digits(file["pan"])
    for case in file["cases"]:
        request = (
            f"G0{hsm.key(file['bdk'], 'B0')}{zpk}A05{case['ksn']}{case['encrypted_pin_block']}0101{account}"
        )
        assert hsm.ask(request)["target_block"] == iso_0(tdes(h(ZPK)), file["pin"], account)
        counts["TDES DUKPT"] += 1
    file = load(directory, "dukpt-aes")
    pan = file["format_4"][0]["pan"]
    for case in file["cases"]:
        if _AES_SIZES[case["working_key_type"]] == (Algorithm.AES, len(case["bdk"]) // 2):
            block = to_hex(pin_blocks.encrypt(aes(h(case["pin_encryption"])), Format.ISO_4, "1234", pan))
            ksn = f"{file['initial_key_id']}{case['counter']:08X}"
            found = hsm.ask(f"G0{hsm.key(case['bdk'], 'B0', 'A')}{zpk}000{ksn}{block}4801{pan};")
            assert found["target_block"] == iso_0(tdes(h(ZPK)), "1234", account_digits(pan))
            counts["AES DUKPT"] += 1
    return counts


def _card_commands(directory: Path, hsm: Hsm) -> Counter[str]:
    counts: Counter[str] = Counter()
    file, zpk = load(directory, "pin-card-mac"), hsm.key(ZPK, "P0")
    terminal: CipherKey = tdes(h(ZPK))
    for case in (*file["ibm3624_pin"], *file["ibm3624_offset"]):
        pin, offset = case.get("pin") or case["result_pin"], case.get("offset") or case["result_offset"]
        account, pvk = account_digits(case["pan"]), hsm.key(file["ibm3624_pvk"], "V1")
        inputs = f"04{account}{case['conversion_table']}P{_validation_data(case)}"
        hsm.ask(f"EA{zpk}{pvk}12{iso_0(terminal, pin, account)}01{inputs}{offset:F<12}", "02")
        counts["IBM 3624"] += 1
    for case in file["visa_pvv"]:
        account = account_digits(case["pan"])
        block, pvk = iso_0(terminal, case["pin"], account), hsm.key(file["visa_pvk"], "V2")
        hsm.ask(f"EC{zpk}{pvk}{block}01{account}{case['pvki']}{case['result_pvv']}")
        counts["PVV"] += 1
    for case in file["cvv"]:
        request = f"CW{hsm.key(case['cvk'], 'C0')}{case['pan']};{case['expiry']}{case['service_code']}"
        assert hsm.ask(request)["cvv"] == case["cvv"]
        counts["CVV"] += 1
    for case in file["retail_mac"]:
        key, message = hsm.key(file["mac_key"][:16] + file["mac_key_2"][:16], "M3"), file["mac_message"]
        request = f"M601{int(case['length'] != 4)}3{case['padding']}FFF{key}{len(message):04X}{message}"
        assert hsm.ask(request)["mac"] == case["result"]
        counts["MAC"] += 1
    schemes = {"test_visa_cvn10": "0", "test_mastercard_cvn16": "1", "test_mastercard_cvn17": "1"}
    for case in load(directory, "emv")["cases"]:
        if scheme := schemes.get(case["test"]):
            steps = {step["call"].rpartition(".")[2]: step for step in case["steps"]}
            known = {name: value for step in case["steps"] for name, value in step["in"].items()}
            data = raw(_transaction_data(known) + "80" * int(scheme))
            card = raw((known["pan"] + known["psn"])[-16:] + known["tag_9f36"] + known["tag_9f37"])
            cryptogram = raw(steps["generate_ac"]["out"] + known["arpc_rc"])
            request = (
                f"KQ1{scheme}{hsm.key(known['iss_mk_ac'], 'E0')}{card}{len(data):02X}{data};{cryptogram}"
            )
            assert hsm.ask(request)["arpc"] == raw(steps["generate_arpc"]["out"])
            counts["EMV"] += 2
    return counts


def _session_key_commands(directory: Path, hsm: Hsm) -> Counter[str]:
    counts: Counter[str] = Counter()
    for case in load(directory, "emv")["cases"]:
        if case["test"].endswith(("cvn18", "cvn22", "cvn20", "cvn21")):
            steps = {step["call"].rpartition(".")[2]: step for step in case["steps"]}
            known = {name: value for step in case["steps"] for name, value in step["in"].items()}
            issuer, card = hsm.key(known["iss_mk_ac"], "E0"), known["pan"] + known["psn"]
            data, csu = raw(_transaction_data(known) + "80"), known.get("csu", "")
            fields = f"{raw(known['tag_9f36'])}{len(data):02X}{data};{raw(steps['generate_ac']['out'])}"
            if csu:
                request = f"KW33{issuer}09{raw(card)};{fields}{raw(csu)}0"
            else:
                request = f"KW12{issuer}{raw(card[-16:])}{fields}{raw(known['arpc_rc'])}"
            assert hsm.ask(request)["arpc"] == raw(steps["generate_arpc"]["out"] + csu)
            counts["EMV"] += 2
    return counts
