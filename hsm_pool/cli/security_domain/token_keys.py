"""Uses an officer's RSA key on a PKCS #11 token. Importing this module requires the extra "pkcs11"."""

from __future__ import annotations

import hashlib
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any

import pkcs11
from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import rsa
from pkcs11 import MGF, Attribute, KeyType, Mechanism, ObjectClass, TokenFlag

from hsm_pool.cli.security_domain import rsa_padding
from hsm_pool.cli.security_domain.token_uri import TokenUri
from security_domain.errors import KeyUnavailable
from security_domain.private_key import PSS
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
_WRONG_PIN = (
    "the PIN is wrong; it was tried once",
    "check the PIN first: most cards lock after three failures",
)
_CAUSES = {
    pkcs11.PinIncorrect: _WRONG_PIN,
    pkcs11.PinInvalid: _WRONG_PIN,
    pkcs11.PinLenRange: _WRONG_PIN,
    pkcs11.PinLocked: ("the PIN is locked", "unlock it with the token's PUK or security officer PIN"),
    pkcs11.PinExpired: ("the PIN has expired", "change it with the token's own tools"),
    pkcs11.UserPinNotInitialized: ("no PIN is set", "set one with the token's own tools"),
    pkcs11.DeviceRemoved: ("the token was removed", ""),
    pkcs11.TokenNotPresent: ("the token was removed", ""),
}


@contextmanager
def _errors_for(subject: str) -> Iterator[None]:
    try:
        yield
    except pkcs11.PKCS11Error as error:
        cause, remedy = _CAUSES.get(type(error), (str(error) or f"PKCS #11 error {type(error).__name__}", ""))
        raise KeyUnavailable(f"{subject}: {cause}", remedy) from None


class Token:
    """The one token that a URI selects. Finding it needs no PIN. Every failure raises KeyUnavailable."""

    def __init__(self, uri: TokenUri) -> None:
        self.uri = uri
        token = _find_token(uri)
        self.name = _name(token)
        self.needs_pin = bool(token.flags & TokenFlag.LOGIN_REQUIRED)
        self.had_wrong_pin = bool(token.flags & TokenFlag.USER_PIN_COUNT_LOW)
        self.is_final_try = bool(token.flags & TokenFlag.USER_PIN_FINAL_TRY)
        if token.flags & TokenFlag.USER_PIN_LOCKED:
            with _errors_for(self.name):
                raise pkcs11.PinLocked

    @contextmanager
    def open_key(self, pin: Secret | None) -> Iterator[TokenKey]:
        """Log in once, and yield the key that the URI selects."""
        token = _find_token(self.uri)
        if _name(token) != self.name:  # cards can be swapped while a prompt waits
            raise KeyUnavailable(f"{self.name} was replaced by {_name(token)}; the PIN was not sent")
        with _errors_for(self.name):
            try:
                session = token.open(user_pin=_reveal(pin))
            except pkcs11.UserAlreadyLoggedIn:  # the command uses another key on this token too
                session = token.open()
        try:
            with _errors_for(self.name):
                key = TokenKey(self.name, self._find_key(session), pin)
            yield key
        finally:
            with suppress(pkcs11.PKCS11Error):  # the officer may have removed the card already
                session.close()

    def _find_key(self, session: Any) -> Any:
        template = {
            Attribute.CLASS: ObjectClass.PRIVATE_KEY,
            Attribute.KEY_TYPE: KeyType.RSA,
            Attribute.LABEL: self.uri.label,
            Attribute.ID: self.uri.key_id,
        }
        # The library cannot search for an empty value, so the results are compared too.
        keys = list(session.get_objects({n: v for n, v in template.items() if v not in (None, "", b"")}))
        keys = [key for key in keys if all(value is None or key[n] == value for n, value in template.items())]
        if not keys:
            raise KeyUnavailable(
                f"{self.name} has no RSA private key that matches the URI", "check the URI's object and id"
            )
        if len(keys) > 1:
            raise KeyUnavailable(
                f"{self.name} has {len(keys)} RSA private keys that match the URI",
                "add object or id to the URI",
            )
        return keys[0]


class TokenKey:
    """Implements ExternalKey. It prefers the token's own padding, and falls back to raw RSA."""

    def __init__(self, token_name: str, key: Any, pin: Secret | None) -> None:
        self._name = token_name
        self._key = key
        exponent = int.from_bytes(key[Attribute.PUBLIC_EXPONENT])
        self._modulus = int.from_bytes(key[Attribute.MODULUS])
        try:
            self._public_key = rsa.RSAPublicNumbers(exponent, self._modulus).public_key()
        except ValueError:
            raise KeyUnavailable(f"{token_name}: the key has no valid modulus and public exponent") from None
        self._length = (self._public_key.key_size + 7) // 8
        self._pin = None
        with suppress(pkcs11.AttributeTypeInvalid):
            if key[Attribute.ALWAYS_AUTHENTICATE]:
                self._pin = pin

    def public_key(self) -> rsa.RSAPublicKey:
        return self._public_key

    def decrypt_oaep(self, ciphertext: bytes) -> bytes:
        # Tokens report a value that is out of range as a failure of the device.
        if len(ciphertext) != self._length or int.from_bytes(ciphertext) >= self._modulus:
            raise ValueError("decryption failed")
        with _errors_for(self._name):
            try:
                with suppress(*_UNSUPPORTED):
                    return self._call("decrypt", ciphertext, Mechanism.RSA_PKCS_OAEP, _OAEP_PARAMETERS)
                with suppress(*_UNSUPPORTED):
                    block = self._call("decrypt", ciphertext, Mechanism.RSA_X_509)
                    return rsa_padding.remove_oaep(block, self._public_key.key_size)
            except (pkcs11.EncryptedDataInvalid, pkcs11.EncryptedDataLenRange, pkcs11.DataInvalid):
                raise ValueError("decryption failed") from None
        raise self._unsupported("CKM_RSA_PKCS_OAEP")

    def sign_pss(self, message: bytes) -> bytes:
        with _errors_for(self._name):
            signature = self._sign(message).rjust(self._length, b"\0")
        try:
            self._public_key.verify(signature, message, PSS, hashes.SHA256())
        except InvalidSignature:
            raise KeyUnavailable(f"{self._name} returned an invalid signature") from None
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

    def _call(self, operation: str, data: bytes, mechanism: int, parameters: object = None) -> bytes:
        method = getattr(self._key, operation, None)  # the library adds only the permitted methods
        if method is None:
            raise KeyUnavailable(
                f"{self._name}: the key is not permitted to {operation}",
                "an officer's key needs both CKA_DECRYPT and CKA_SIGN",
            )
        return bytes(method(data, mechanism=mechanism, mechanism_param=parameters, pin=_reveal(self._pin)))

    def _unsupported(self, mechanism: str) -> KeyUnavailable:
        return KeyUnavailable(
            f"{self._name}: unsupported mechanism: the key must allow {mechanism} with SHA-256, "
            "or CKM_RSA_X_509"
        )


def _reveal(pin: Secret | None) -> str | None:
    return pin.reveal().decode() if pin else None


def _find_token(uri: TokenUri) -> Any:
    with _errors_for(f"cannot load the PKCS #11 module {uri.module_path}"):
        library = pkcs11.lib(uri.module_path)
    tokens = []
    with _errors_for(f"cannot list the tokens of {uri.module_path}"):
        for slot in library.get_slots(token_present=True):
            with suppress(pkcs11.TokenNotPresent, pkcs11.TokenNotRecognised):
                tokens.append(slot.get_token())
    tokens = [token for token in tokens if token.flags & TokenFlag.TOKEN_INITIALIZED]
    matches = [token for token in tokens if uri.token <= _attributes(library, token).items()]
    if not matches:
        raise KeyUnavailable(
            f"no token matches the URI; the module has {', '.join(map(_name, tokens)) or 'no tokens'}",
            "insert the token, or correct the URI",
        )
    if len(matches) > 1:
        raise KeyUnavailable(
            f"{len(matches)} tokens match the URI: {', '.join(map(_name, matches))}",
            "add token or serial to the URI",
        )
    return matches[0]


def _attributes(library: Any, token: Any) -> dict[str, str]:
    return {
        "token": token.label,
        "serial": token.serial.decode(errors="replace"),
        "manufacturer": token.manufacturer_id,
        "model": token.model,
        "slot-id": str(token.slot.slot_id),
        "slot-description": token.slot.slot_description,
        "slot-manufacturer": token.slot.manufacturer_id,
        "library-description": library.library_description,
        "library-manufacturer": library.manufacturer_id,
        "library-version": ".".join(map(str, library.library_version)),
    }


def _name(token: Any) -> str:
    return f"token '{token.label}' (serial {token.serial.decode(errors='replace')})"
