"""The call numbers and argument signatures of p11-kit's RPC protocol, version 0.

A signature has one code per value: ``u`` is an unsigned long, ``y`` a byte, ``v`` a version, ``s`` a padded
string, ``z`` a string, ``ay`` a byte array (``ay*``, our own notation, marks a PIN), ``au`` an unsigned long
array, ``aA`` attributes and ``M`` a mechanism. ``fy``, ``fu`` and ``fA`` give the size of the caller's output
buffer for bytes, unsigned longs and attributes. Source: p11-kit, rpc-message.h (0.24.1 to 0.26.4).
"""

from __future__ import annotations

import re
from dataclasses import dataclass
from typing import Final

ERROR: Final = 0
"""The call number that marks a response as an error. Such a response contains only a return value."""

_WORD_BOUNDARY: Final = re.compile(r"(?<=[a-z])(?=[A-Z])")
_CODE: Final = re.compile(r"[af].\*?|.")


@dataclass(frozen=True, slots=True)
class Prototype:
    """Describes one PKCS #11 function in p11-kit's RPC protocol: its number, name and value types."""

    number: int
    name: str
    request: str
    response: str
    request_codes: tuple[str, ...]
    response_codes: tuple[str, ...]

    @property
    def function(self) -> str:
        """The name of the handler function, such as get_slot_list for C_GetSlotList."""
        return _WORD_BOUNDARY.sub("_", self.name).replace("PIN", "_pin").lower()


def _codes(signature: str) -> tuple[str, ...]:
    return tuple(_CODE.findall(signature))


_TABLE: Final = """
Initialize ayyay -
Finalize - -
GetInfo - vsusv
GetSlotList yfu au
GetSlotInfo u ssuvv
GetTokenInfo u ssssuuuuuuuuuuuvvs
GetMechanismList ufu au
GetMechanismInfo uu uuu
InitToken uay*z -
OpenSession uu u
CloseSession u -
CloseAllSessions u -
GetSessionInfo u uuuu
InitPIN uay* -
SetPIN uay*ay* -
GetOperationState ufy ay
SetOperationState uayuu -
Login uuay* -
Logout u -
CreateObject uaA u
CopyObject uuaA u
DestroyObject uu -
GetObjectSize uu u
GetAttributeValue uufA aAu
SetAttributeValue uuaA -
FindObjectsInit uaA -
FindObjects ufu au
FindObjectsFinal u -
EncryptInit uMu -
Encrypt uayfy ay
EncryptUpdate uayfy ay
EncryptFinal ufy ay
DecryptInit uMu -
Decrypt uayfy ay
DecryptUpdate uayfy ay
DecryptFinal ufy ay
DigestInit uM -
Digest uayfy ay
DigestUpdate uay -
DigestKey uu -
DigestFinal ufy ay
SignInit uMu -
Sign uayfy ay
SignUpdate uay -
SignFinal ufy ay
SignRecoverInit uMu -
SignRecover uayfy ay
VerifyInit uMu -
Verify uayay -
VerifyUpdate uay -
VerifyFinal uay -
VerifyRecoverInit uMu -
VerifyRecover uayfy ay
DigestEncryptUpdate uayfy ay
DecryptDigestUpdate uayfy ay
SignEncryptUpdate uayfy ay
DecryptVerifyUpdate uayfy ay
GenerateKey uMaA u
GenerateKeyPair uMaAaA uu
WrapKey uMuufy ay
UnwrapKey uMuayaA u
DeriveKey uMuaA u
SeedRandom uay -
GenerateRandom ufy ay
WaitForSlotEvent u u
LoginUser uuay*ay -
SessionCancel uu -
"""


def _calls() -> dict[int, Prototype]:
    calls = {}
    for number, line in enumerate(_TABLE.split("\n")[1:-1], start=1):
        name, request, response = line.replace("-", "").split(" ")
        sent = request.replace("*", "")
        calls[number] = Prototype(number, name, sent, response, _codes(request), _codes(response))
    return calls


CALLS: Final = _calls()
"""All calls by number. Additional calls from newer clients are rejected."""
