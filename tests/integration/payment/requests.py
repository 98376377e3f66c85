"""A successful request for every host command. They seed the fuzzers, and run on a real pool."""

from __future__ import annotations

from hsm_pool.partition.payment.crypto import dukpt, emv
from hsm_pool.partition.payment.crypto.ciphers import tdes
from tests.integration.payment.hsm import ACCOUNT, PAN, TABLE, Hsm, iso_0

PIN = "739518264073"
"""Long enough not to occur in a log or in memory by chance."""
KEYS = {
    "K1": "4A7C29D3B6E08F15C2977A0D5E31B8F4",
    "P0": "8C3E61F7A2D0495B13C7E9260BF8745D",
    "V1": "D5192FB86E43A07C9B5EC1348A67F20D",
    "V2": "37A8C45E19F26B0DE3854CB97A102FD6",
    "C0": "6BE52A91C7F0384D5819A4DF0273BC6E",
    "B0": "F1438DA76C25B90E7FD3168A4CE0529B",
    "E0": "20D97B46E8A31C5FB3640DC8917AFE25",
    "D0": "9E07C2584FB1AD632C98E5701A4BD6F8",
    "M3": "5DA41E8973C62FB08615DA3E49F7C20B",
}
"""A clear key for each usage."""
KSN = "FFFF9876543210E00003"


def valid_requests(hsm: Hsm) -> list[str]:
    """Return the requests, except for BW, which needs an old LMK. All activities must be authorized."""
    zmk, pek, ibm, visa, cvk, bdk, issuer, dek, mak = (
        hsm.key(material, usage, exportability="S") for usage, material in KEYS.items()
    )
    block = iso_0(tdes(bytes.fromhex(KEYS["P0"])), PIN)
    terminal = dukpt.working_key(tdes(bytes.fromhex(KEYS["B0"])), bytes.fromhex(KSN), dukpt.Purpose.PIN)
    pin = hsm.ask(f"JE{pek}{block}01{ACCOUNT}")["pin"]
    ibm_inputs = f"04{ACCOUNT}{TABLE}1234567890N1"
    offset = hsm.ask(f"DE{ibm}{pin}{ibm_inputs}", "02")["offset"]
    pvv, cvv = hsm.ask(f"DG{visa}{pin}{ACCOUNT}1")["pvv"], hsm.ask(f"CW{cvk}{PAN};2912201")["cvv"]
    card_data = emv.option_a(PAN, "00")
    arqc = emv.arqc(emv.card_key(tdes(bytes.fromhex(KEYS["E0"])), card_data), b"purchase", 1)
    session_key = emv.session_key(emv.card_key(tdes(bytes.fromhex(KEYS["E0"])), card_data), bytes(8))
    session_arqc = emv.arqc(session_key, b"purchase", 1)
    mac = hsm.ask(f"M602131FFF{mak}0005hello")["mac"]
    pair = hsm.ask("EI2102402#0000")
    signature = hsm.ask(f"EW0601010005hello;99FFFF{pair['private_key']}")["signature"]
    components = [
        hsm.key(KEYS[usage], "K0", version=f"c{number}") for number, usage in ((1, "V1"), (2, "V2"))
    ]
    variant_zpk, variant_pvk = hsm.ask("A00001U")["key"], hsm.ask("A00002U")["key"]
    variant_cvk = hsm.ask("A00402U")["key"]
    return [
        *(
            "NC",
            "NC%01\x19trailer",
            "NO00",
            "NO01",
            "B20004ping",
            "JK",
            "N0016",
            "GM0600002ab",
            "GM0300002ab",
        ),
        *("A00FFFS#P0A3B00E00", f"A01FFFS;0{zmk}R#P0T2B00E00&N!B", f"A0AFFFS01{bdk}{KSN[:15]}#B1T2X00E00"),
        f"A42FFFS{''.join(components)}#0000",
        f"A6FFF{zmk}{hsm.ask(f'A8FFF{zmk}{pek}R')['exported_key']}S#7200",
        *(f"A8FFF{zmk}{pek}X", f"BUFFF{pek};FFF;001", f"BU011{variant_zpk}"),
        f"CA{pek}*{bdk}A05{KSN}12{block}0147{ACCOUNT}",
        f"CC{pek}{pek}12{block}0101{PAN};",
        f"G0{bdk}{pek}A05{KSN}{iso_0(terminal, PIN)}0101{ACCOUNT}",
        *(
            f"JA{PAN};06",
            f"JC{pek}{block}01{ACCOUNT}",
            f"JE{pek}{block}01{ACCOUNT}",
            f"JG{pek}47{ACCOUNT}{pin}",
        ),
        f"DE{variant_pvk}{hsm.ask(f'JA{ACCOUNT}05%01')['pin']}{ibm_inputs}",
        f"BE{pek}{block}01{ACCOUNT}{pin}",
        *(f"{code}{pek}{ibm}12{block}01{ibm_inputs}{offset}" for code in ("DA", "EA")),
        *(f"{code}{pek}{visa}{block}01{ACCOUNT}1{pvv}" for code in ("DC", "EC")),
        *(f"EE{ibm}{offset}{ibm_inputs}", f"DG{visa}{pin}{ACCOUNT}1"),
        *(f"CW{cvk}{PAN};2912201", f"CY{cvk}{cvv}{PAN};2912201"),
        f"KQ10{issuer}{(card_data + bytes(6) + b'08purchase;' + arqc).decode('latin-1')}00",
        f"KW32{issuer}{(card_data + bytes(2) + b'08purchase;' + session_arqc).decode('latin-1')}CSU_2PD",
        f"KW21{issuer}{'0' * 16}10{'1' * 10};1AT{'2' * 8}00",
        *(f"HC{variant_pvk};XU0", f"A8FFF;0{zmk}{pek}U", f"CW{variant_cvk[1:]}{PAN};2912201"),
        f"G0{bdk}{pek}605{KSN[4:]}{iso_0(terminal, PIN)}0101{ACCOUNT}",
        f"M00121FFF{dek}{'0' * 16}0010{PAN}",
        f"M20011FFF{bdk}A05{KSN}0010{'AB' * 8}",
        f"M4000211FFF{dek}FFF{dek}{'1' * 16}0010{'AB' * 8}",
        *(f"M612131FFF{mak}0008complete", f"M802131FFF{mak}0005hello{mac}", f"GW41{bdk}A05{KSN}0005hello"),
        *("EI0102401", f"EO02{pair['public_key']}~#N00N00", f"EW0601010005hello;99FFFF{pair['private_key']}"),
        f"EY0601010128{signature};0005hello;{hsm.ask('EO02' + pair['public_key'])['key']}",
    ]
