"""An emulated PIV card, which counts its private-key operations and lost PIN tries.

The commands and status words are those of NIST SP 800-73-4, part 2, and the data objects those of part 1.
The version and serial number commands are from Yubico's "PIV extensions"; ykcs11 needs them. Like a real
card, this one offers only raw RSA: all padding is the module's work.
"""

from __future__ import annotations

import os
from collections.abc import Callable

from cryptography.hazmat.decrepit.ciphers.algorithms import TripleDES
from cryptography.hazmat.primitives.asymmetric import rsa
from cryptography.hazmat.primitives.ciphers import Cipher, modes

PIN = "739184"
TRIES = 3
SLOTS = {"9a": 0x5FC105, "9c": 0x5FC10A, "9d": 0x5FC10B, "9e": 0x5FC101, "82": 0x5FC10D}
"""The tag of each slot's certificate. Slot 82 is the first of the twenty for retired keys."""
ATR = bytes.fromhex("3b fd 13 00 00 81 31 fe 15 80 73 c0 21 c0 57") + b"YubiKey\x40"
_APPLICATION = bytes.fromhex("a0 00 00 03 08 00 00 10 00 01 00")
_MANAGEMENT_KEY = bytes(range(1, 9)) * 3
_CHUID = 0x5FC102
_KEY_HISTORY = 0x5FC10C

_SUCCESS = 0x9000
_MORE_DATA = 0x6100
_TRIES_LEFT = 0x63C0
_DENIED = 0x6982
_BLOCKED = 0x6983
_INVALID_DATA = 0x6A80
_NOT_FOUND = 0x6A82
_UNKNOWN_INSTRUCTION = 0x6D00


class StatusError(Exception):
    """Ends a command with the status word that is its argument."""


def _encode(fields: dict[int, bytes]) -> bytes:
    encoded = b""
    for tag, value in fields.items():
        length = len(value).to_bytes(1 if len(value) < 256 else 2)
        prefix = bytes([0x80 | len(length)]) if len(value) > 127 else b""
        encoded += tag.to_bytes(1 if tag < 256 else 2) + prefix + length + value
    return encoded


def _decode(data: bytes) -> dict[int, bytes]:
    fields = {}
    while data:
        start = 2 + (data[1] & 0x7F if data[1] > 127 else 0)
        end = start + (int.from_bytes(data[2:start]) if start > 2 else data[1])
        fields[data[0]] = data[start:end]
        data = data[end:]
    return fields


class PivCard:
    """A card without keys. ``before_operation`` lets a test fail an operation, as a missed touch does."""

    def __init__(self, serial: int) -> None:
        self.serial = serial
        self.tries = TRIES
        self.lost_tries = 0
        self.operations = 0
        self.before_operation: Callable[[], None] = lambda: None
        self.is_faulty = False
        """Whether the private-key operations return wrong results."""
        self.keys: dict[str, rsa.RSAPrivateKey] = {}
        self._objects: dict[int, bytes] = {}
        self.reset()

    def store(self, slot: str, key: rsa.RSAPrivateKey, certificate_der: bytes) -> PivCard:
        self.keys[slot] = key
        self._objects[SLOTS[slot]] = _encode({0x70: certificate_der, 0x71: b"\0", 0xFE: b""})
        # OpenSC derives the serial number from the GUID if the FASC-N has the agency code 9999.
        fasc_n = bytes.fromhex("d4e739da739ced39ce739d836858210842108421c84210c3eb")
        guid = self.serial.to_bytes(16)
        self._objects[_CHUID] = _encode({0x30: fasc_n, 0x34: guid, 0x35: b"20600101", 0x3E: b"", 0xFE: b""})
        if slot == "82":
            self._objects[_KEY_HISTORY] = _encode({0xC1: b"\1", 0xC2: b"\0", 0xFE: b""})
        return self

    def reset(self) -> None:
        self._is_verified = False
        self._was_just_verified = False
        self._is_managed = False
        self._witness = b""
        self._request = b""
        self._response = b""

    def respond(self, apdu: bytes) -> bytes:
        """Handle a short command APDU (ISO 7816-4), with command chaining and GET RESPONSE."""
        kind, instruction, p1, p2 = apdu[:4]
        data = apdu[5 : 5 + apdu[4]] if len(apdu) > 5 else b""
        expected = (apdu[-1] if len(apdu) in (5, 6 + len(data)) else 0) or 256
        self._request += data
        if kind & 0x10:
            return _SUCCESS.to_bytes(2)
        request = self._request
        self._request = b""
        if instruction != 0xC0:
            try:
                self._response = self._execute(instruction, p1, p2, request)
            except StatusError as error:
                self._response = b""
                return error.args[0].to_bytes(2)
        part = self._response[:expected]
        self._response = self._response[expected:]
        status = _MORE_DATA | min(len(self._response), 256) % 256 if self._response else _SUCCESS
        return part + status.to_bytes(2)

    def _execute(self, instruction: int, p1: int, p2: int, data: bytes) -> bytes:
        match instruction:
            case 0xA4 if data and _APPLICATION.startswith(data):  # SELECT
                authority = _encode({0x4F: _APPLICATION[:5]})
                return _encode({0x61: _encode({0x4F: _APPLICATION[5:], 0x79: authority})})
            case 0xA4:
                raise StatusError(_NOT_FOUND)
            case 0xCB:
                return self._get_data(int.from_bytes(_decode(data)[0x5C]))
            case 0x20:
                return self._verify(data, logout=p1 == 0xFF)
            case 0x87 if p2 == 0x9B:  # GENERAL AUTHENTICATE
                return _encode({0x7C: _encode(self._authenticate_manager(_decode(_decode(data)[0x7C])))})
            case 0x87:
                result = self._use_key(f"{p2:x}", _decode(_decode(data)[0x7C])[0x81])
                return _encode({0x7C: _encode({0x82: result})})
            case 0x47 | 0xDB if not self._is_managed:
                raise StatusError(_DENIED)
            case 0x47:
                return self._generate(f"{p2:x}")
            case 0xDB:  # PUT DATA
                fields = _decode(data)
                self._objects[int.from_bytes(fields[0x5C])] = fields[0x53]
                return b""
            case 0xFD:  # the firmware's version
                return bytes([5, 2, 4])
            case 0xF8:
                return self.serial.to_bytes(4)
        raise StatusError(_UNKNOWN_INSTRUCTION)

    def _get_data(self, tag: int) -> bytes:
        if tag == 0x7E:  # the discovery object: only the application's own PIN is valid
            return _encode({0x7E: _encode({0x4F: _APPLICATION, 0x5F2F: b"\x40\0"})})
        if tag not in self._objects:
            raise StatusError(_NOT_FOUND)
        return _encode({0x53: self._objects[tag]})

    def _verify(self, pin: bytes, *, logout: bool) -> bytes:
        if logout:
            self._is_verified = False
            return b""
        if not self.tries:
            raise StatusError(_BLOCKED)
        if pin:  # without data, the command only queries the state
            self._is_verified = pin == PIN.encode().ljust(8, b"\xff")
            self._was_just_verified = self._is_verified
            self.tries = TRIES if self._is_verified else self.tries - 1
            self.lost_tries += not self._is_verified
        if not self._is_verified:
            raise StatusError(_TRIES_LEFT | self.tries)
        return b""

    def _use_key(self, slot: str, block: bytes) -> bytes:
        if slot not in self.keys:
            raise StatusError(_INVALID_DATA)
        if slot != "9e" and not (self._is_verified and (slot != "9c" or self._was_just_verified)):
            raise StatusError(_DENIED)
        self._was_just_verified = False
        numbers = self.keys[slot].private_numbers()
        modulus = numbers.public_numbers.n
        if len(block) * 8 != self.keys[slot].key_size or int.from_bytes(block) >= modulus:
            raise StatusError(_INVALID_DATA)
        self.before_operation()
        self.operations += 1
        return (pow(int.from_bytes(block), numbers.d, modulus) ^ self.is_faulty).to_bytes(len(block))

    def _authenticate_manager(self, fields: dict[int, bytes]) -> dict[int, bytes]:
        """Run one of the two steps of the mutual authentication with the default management key."""
        encrypt = Cipher(TripleDES(_MANAGEMENT_KEY), modes.ECB()).encryptor().update  # noqa: S305
        if not fields[0x80]:
            self._witness = os.urandom(8)
            return {0x80: encrypt(self._witness)}
        if fields[0x80] != self._witness:
            raise StatusError(_DENIED)
        self._is_managed = True
        return {0x82: encrypt(fields[0x81])}

    def _generate(self, slot: str) -> bytes:
        self.keys[slot] = rsa.generate_private_key(65537, 2048)
        public = self.keys[slot].public_key().public_numbers()
        return _encode({0x7F49: _encode({0x81: public.n.to_bytes(256), 0x82: public.e.to_bytes(3)})})
