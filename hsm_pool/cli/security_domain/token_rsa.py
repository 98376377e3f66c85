"""Decrypts and signs with an RSA key on a PKCS #11 token, with one private-key operation each.

python-pkcs11 calls a function twice, first for the length of its result. OpenSC and tpm2-pkcs11 use the key
in both calls of C_Decrypt, which takes a second touch and fails if each use needs the PIN. They and ykcs11
also report invalid padding as a failure of the device. A raw signature is the same operation as a raw
decryption without these problems, and the public key can verify it. Hardware is therefore asked for that.
"""

from __future__ import annotations

import ctypes
import hashlib
import os
from collections.abc import Callable
from contextlib import AbstractContextManager, suppress
from typing import Any

import pkcs11
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import rsa
from pkcs11 import MGF, Attribute, Mechanism, SlotFlag

from hsm_pool.cli.security_domain import rsa_padding
from security_domain.errors import KeyUnavailable
from security_domain.private_key import OAEP, PSS
from security_domain.secret import Secret

_OAEP_PARAMETERS = (Mechanism.SHA256, MGF.SHA256, None)
_PSS_PARAMETERS = (Mechanism.SHA256, MGF.SHA256, hashes.SHA256.digest_size)
_UNSUPPORTED = (
    pkcs11.MechanismInvalid,
    pkcs11.MechanismParamInvalid,
    pkcs11.ArgumentsBad,
    pkcs11.FunctionNotSupported,
)
"""How tokens reject a mechanism. Their lists do not help: SoftHSM 2.6 lists OAEP, but accepts only SHA-1."""
_NO_RAW_SIGNATURE = (pkcs11.PKCS11Error, pkcs11.DataInvalid, pkcs11.DataLenRange, pkcs11.KeyTypeInconsistent)
"""Further ways to reject a raw signature. The base class is for CKR_KEY_FUNCTION_NOT_PERMITTED."""
_INVALID_CIPHERTEXT = (pkcs11.EncryptedDataInvalid, pkcs11.EncryptedDataLenRange, pkcs11.DataInvalid)
_UNSPECIFIC = (pkcs11.GeneralError, pkcs11.FunctionFailed, pkcs11.DeviceError)


class TokenKey:
    """Implements ExternalKey.

    Args:
        connect: Returns the key's object in a new session, and ends the previous one.
        explained: Returns a context that converts PKCS #11 errors to KeyUnavailable.
    """

    def __init__(
        self,
        token_name: str,
        module_path: str,
        pin: Secret | None,
        connect: Callable[[], Any],
        explained: Callable[[], AbstractContextManager[None]],
    ) -> None:
        self._name = token_name
        self._module_path = module_path
        self._connect = connect
        self._explained = explained
        self._key = connect()
        self._pin = None
        with explained():
            self._exponent = int.from_bytes(self._key[Attribute.PUBLIC_EXPONENT])
            self._modulus = int.from_bytes(self._key[Attribute.MODULUS])
            with suppress(pkcs11.AttributeTypeInvalid):
                if self._key[Attribute.ALWAYS_AUTHENTICATE]:
                    self._pin = pin
        try:
            self._public_key = rsa.RSAPublicNumbers(self._exponent, self._modulus).public_key()
        except ValueError:
            raise KeyUnavailable(f"{token_name}: the key has no valid modulus and public exponent") from None
        self._length = (self._public_key.key_size + 7) // 8

    def public_key(self) -> rsa.RSAPublicKey:
        return self._public_key

    def decrypt_oaep(self, ciphertext: bytes) -> bytes:
        self._require("decrypt")
        # Tokens report a value that is out of range as a failure of the device.
        if len(ciphertext) != self._length or int.from_bytes(ciphertext) >= self._modulus:
            raise ValueError("decryption failed")
        methods = [self._decrypt_with_oaep, self._decrypt_with_raw_rsa]
        if self._key.session.token.slot.flags & (SlotFlag.HW_SLOT | SlotFlag.REMOVABLE_DEVICE):
            methods.reverse()
        with self._explained():
            for method in methods:
                with suppress(*_UNSUPPORTED):
                    return method(ciphertext)
        raise self._unsupported("CKM_RSA_PKCS_OAEP")

    def _decrypt_with_oaep(self, ciphertext: bytes) -> bytes:
        try:
            return self._call("decrypt", ciphertext, Mechanism.RSA_PKCS_OAEP, _OAEP_PARAMETERS)
        except _INVALID_CIPHERTEXT:
            pass
        except _UNSPECIFIC:
            # The module may have left the operation active, and only the end of its session cancels that.
            self._key = self._connect()
            # The ciphertext is at fault only if the token decrypts a valid one.
            valid = self._public_key.encrypt(os.urandom(32), OAEP)
            self._call("decrypt", valid, Mechanism.RSA_PKCS_OAEP, _OAEP_PARAMETERS)
        raise ValueError("decryption failed")

    def _decrypt_with_raw_rsa(self, ciphertext: bytes) -> bytes:
        block = self._sign_raw(ciphertext) or self._decrypt_in_one_call(ciphertext)
        block = block or self._call("decrypt", ciphertext, Mechanism.RSA_X_509)
        if pow(int.from_bytes(block), self._exponent, self._modulus) != int.from_bytes(ciphertext):
            raise self._wrong_result("decryption")
        return rsa_padding.remove_oaep(block, self._public_key.key_size)

    def _sign_raw(self, ciphertext: bytes) -> bytes | None:
        """Return None if the key creates no raw signatures."""
        if not hasattr(self._key, "sign"):
            return None
        try:
            return self._call("sign", ciphertext, Mechanism.RSA_X_509)
        except pkcs11.PKCS11Error as error:
            if type(error) not in _UNSUPPORTED + _NO_RAW_SIGNATURE:
                raise
        return None

    def _decrypt_in_one_call(self, ciphertext: bytes) -> bytes | None:
        """Call the module directly, without a length query. Return None if the operation cannot start.

        This serves keys that must not sign, such as those in PIV slot 9d with OpenSC. Not every module
        exports these functions by name.
        """
        module = ctypes.CDLL(self._module_path)
        if not (hasattr(module, "C_DecryptInit") and hasattr(module, "C_Decrypt")):
            return None
        session = ctypes.c_ulong(self._key.session.handle)
        mechanism = (ctypes.c_ulong * 4)(Mechanism.RSA_X_509)  # has no parameter, in any platform's layout
        if module.C_DecryptInit(session, mechanism, ctypes.c_ulong(self._key.handle)):
            return None
        if self._pin:
            self._key.session.reaffirm_credentials(self._pin.reveal().decode())
        block = ctypes.create_string_buffer(self._length)
        length = ctypes.c_ulong(self._length)
        if code := module.C_Decrypt(session, ciphertext, length, block, ctypes.byref(length)):
            raise pkcs11.PKCS11Error(f"code {code:#x}")
        return block.raw[: length.value]

    def sign_pss(self, message: bytes) -> bytes:
        self._require("sign")
        with self._explained():
            signature = self._sign(message).rjust(self._length, b"\0")
        try:
            self._public_key.verify(signature, message, PSS, hashes.SHA256())
        except InvalidSignature:
            raise self._wrong_result("signature") from None
        return signature

    def _sign(self, message: bytes) -> bytes:
        with suppress(*_UNSUPPORTED):
            return self._call(
                "sign", hashlib.sha256(message).digest(), Mechanism.RSA_PKCS_PSS, _PSS_PARAMETERS
            )
        with suppress(*_UNSUPPORTED):
            return self._call("sign", message, Mechanism.SHA256_RSA_PKCS_PSS, _PSS_PARAMETERS)
        with suppress(*_UNSUPPORTED):
            return self._call(
                "sign", rsa_padding.add_pss(message, self._public_key.key_size), Mechanism.RSA_X_509
            )
        raise self._unsupported("CKM_RSA_PKCS_PSS")

    def _require(self, operation: str) -> None:
        if not hasattr(self._key, operation):  # the library adds only the permitted methods
            raise KeyUnavailable(
                f"{self._name}: the key is not permitted to {operation}",
                "an officer's key needs both CKA_DECRYPT and CKA_SIGN\n"
                "with OpenSC, use PIV slot 9a or 9c and a certificate without a key usage, "
                "or a certificate with both digitalSignature and keyEncipherment",
            )

    def _call(self, operation: str, data: bytes, mechanism: int, parameters: object = None) -> bytes:
        pin = self._pin.reveal().decode() if self._pin else None
        return bytes(
            getattr(self._key, operation)(data, mechanism=mechanism, mechanism_param=parameters, pin=pin)
        )

    def _wrong_result(self, result: str) -> KeyUnavailable:
        return KeyUnavailable(
            f"{self._name} returned an invalid {result}",
            "the token is faulty, or its key was replaced without its certificate",
        )

    def _unsupported(self, mechanism: str) -> KeyUnavailable:
        return KeyUnavailable(
            f"{self._name}: unsupported mechanism: the key must allow {mechanism} with SHA-256, "
            "or CKM_RSA_X_509"
        )
