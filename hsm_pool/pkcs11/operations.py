"""Single-part and multi-part cryptographic operations of a session."""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Final, Protocol

from cryptography.hazmat.primitives import hashes

from hsm_pool import limits
from hsm_pool.common.keys.key_kinds import Curve
from hsm_pool.pkcs11 import public_operations
from hsm_pool.pkcs11.block_ciphers import Blocks
from hsm_pool.pkcs11.constants import Attribute, KeyType, Mechanism, ObjectClass, ReturnValue
from hsm_pool.pkcs11.encoding import EMPTY, RequestedMechanism, Space
from hsm_pool.pkcs11.gcm import decrypt_with_iv, encrypt_with_iv
from hsm_pool.pkcs11.mechanisms import DIGESTS, SIGNATURES
from hsm_pool.pkcs11.objects import CURVES, TokenObject
from hsm_pool.pkcs11.public_operations import PADDING_BYTES, Pss, fit_digest, signature_bytes
from hsm_pool.pkcs11.refusals import Refused
from mhsm.crypto.v1 import crypto_pb2

if TYPE_CHECKING:
    from hsm_pool.client.pool import Pool
    from hsm_pool.pkcs11.signatures import Signatures

_TAG_BYTES: Final = 16
_IV_BYTES: Final = 12
"""The length of a GCM IV that the pool generates."""
_CURVES: Final = {Curve.P256: "ES256", Curve.P384: "ES384", Curve.P521: "ES512", Curve.P256K: "ES256K"}
_HASHES: Final = {"sha256": "256", "sha384": "384", "sha512": "512"}
_OAEP: Final[dict[tuple[int, int], str]] = {
    (Mechanism.SHA_1, 1): "RSA-OAEP",
    (Mechanism.SHA256, 2): "RSA-OAEP-256",
}
"""The pool's OAEP algorithm by (hash, MGF); the pool requires both to use the same hash."""


class Operation(Protocol):
    def size(self, added: int, *, last: bool) -> int:
        """Return the maximum output size for ``added`` more input bytes.

        If ``last`` is true, include the output of :meth:`finish`.
        """

    def update(self, part: bytes) -> bytes:
        """Process a part of the input and return any output that is ready."""

    def finish(self) -> bytes:
        """Return the remaining output after the last part."""


class Active:
    """A cryptographic operation in progress. It keeps its output until the caller's buffer is large enough.

    In each method, ``space`` is the size of the caller's output buffer. A size of 0 asks for the required
    size without processing any input. None is passed by functions that have no output, such as C_SignUpdate.
    """

    def __init__(self, operation: Operation) -> None:
        self._operation = operation
        self._pending_output: bytes | None = None
        self._pending_input = b""
        """The input that produced the pending output; a retry must supply the same input."""
        self._in_parts = False

    def run_once(self, text: bytes, space: int | None) -> bytes | Space:
        """Run a single-part operation and return its output.

        If the output buffer (``space`` bytes) is absent or too small, return the required size as a
        :class:`Space` instead. The operation then stays active, so that the caller can try again.
        """
        if self._in_parts:
            raise Refused(ReturnValue.OPERATION_ACTIVE)
        needed = self._operation.size(len(text), last=True)
        return self._produce(
            text, needed, space, lambda: self._operation.update(text) + self._operation.finish()
        )

    def update(self, part: bytes, space: int | None) -> bytes | Space:
        needed = self._operation.size(len(part), last=False)
        output = self._produce(part, needed, space, lambda: self._operation.update(part))
        self._in_parts = self._in_parts or not isinstance(output, Space)
        return output

    def finish(self, space: int | None) -> bytes | Space:
        return self._produce(b"", self._operation.size(0, last=True), space, self._operation.finish)

    def _produce(
        self, data: bytes, needed: int, space: int | None, produce: Callable[[], bytes]
    ) -> bytes | Space:
        if self._pending_output is not None and (space is None or data != self._pending_input):
            raise Refused(ReturnValue.OPERATION_ACTIVE)
        if space is None:
            return produce()
        if space == 0:
            return Space(needed if self._pending_output is None else len(self._pending_output))
        if self._pending_output is None:
            self._pending_output, self._pending_input = produce(), data
        if len(self._pending_output) > (0 if space == EMPTY else space):
            return Space(len(self._pending_output))
        output, self._pending_output, self._pending_input = self._pending_output, None, b""
        return output


class BufferedOperation:
    """An operation that buffers its input and processes all of it at the end.

    ``size`` returns the maximum output size for an input size. Input beyond ``bytes_max`` fails with the
    error code ``too_long``.
    """

    def __init__(
        self,
        apply: Callable[[bytes], bytes],
        size: Callable[[int], int],
        bytes_max: int,
        too_long: ReturnValue = ReturnValue.DATA_LEN_RANGE,
    ) -> None:
        self._apply, self._size, self._bytes_max, self._too_long = apply, size, bytes_max, too_long
        self._parts = bytearray()

    def size(self, added: int, *, last: bool) -> int:
        """Return the maximum output size if ``last`` is true, or 0 because earlier parts have no output."""
        return self._size(len(self._parts) + added) if last else 0

    def update(self, part: bytes) -> bytes:
        if len(self._parts) + len(part) > self._bytes_max:
            raise Refused(self._too_long)
        self._parts += part
        return b""

    def finish(self) -> bytes:
        return self._apply(bytes(self._parts))


class HashingOperation:
    """An operation that hashes its input and then applies a function to the digest.

    ``length`` is the output size in bytes.
    """

    def __init__(self, kind: hashes.HashAlgorithm, apply: Callable[[bytes], bytes], length: int) -> None:
        self._hash, self._apply, self._length = hashes.Hash(kind), apply, length

    def size(self, added: int, *, last: bool) -> int:  # noqa: ARG002
        """Return the output size if ``last`` is true, or 0 because earlier parts have no output."""
        return self._length if last else 0

    def update(self, part: bytes) -> bytes:
        self._hash.update(part)
        return b""

    def finish(self) -> bytes:
        return self._apply(self._hash.finalize())


def start_digest(mechanism: RequestedMechanism) -> Operation:
    kind = DIGESTS[mechanism.number]()
    return HashingOperation(kind, lambda digest: digest, kind.digest_size)


def start_sign(signatures: Signatures, key: TokenObject, mechanism: RequestedMechanism) -> Operation:
    _check_key_usage(key, Attribute.SIGN, ObjectClass.PRIVATE_KEY)
    return _over_digest(
        key, mechanism, lambda signed, pss, hashed: _sign(signatures, key, signed, pss, hashed)
    )


def start_verify(
    key: TokenObject, mechanism: RequestedMechanism, signature: Callable[[], bytes]
) -> Operation:
    """Return an operation that calls ``signature`` when it finishes, and verifies the result."""
    _check_key_usage(key, Attribute.VERIFY, ObjectClass.PUBLIC_KEY)

    def check(signed: bytes, pss: Pss | None, hashed: hashes.HashAlgorithm | None) -> bytes:
        if SIGNATURES[mechanism.number].scheme is Mechanism.RSA_PKCS and hashed:
            signed = _digest_info(signed, hashed)
        public_operations.verify(key, pss, signed, signature())
        return b""

    return _over_digest(key, mechanism, check)


def _over_digest(
    key: TokenObject,
    mechanism: RequestedMechanism,
    apply: Callable[[bytes, Pss | None, hashes.HashAlgorithm | None], bytes],
) -> Operation:
    """Return an operation that calls ``apply`` with its input, or its digest if the mechanism has a hash."""
    signing_info = SIGNATURES[mechanism.number]
    if (signing_info.scheme is Mechanism.ECDSA) != (key.get(Attribute.KEY_TYPE) == KeyType.EC):
        raise Refused(ReturnValue.KEY_TYPE_INCONSISTENT)
    pss = Pss.parse(mechanism) if signing_info.scheme is Mechanism.RSA_PKCS_PSS else None
    length = signature_bytes(key)
    if signing_info.digest:
        hashed = signing_info.digest()
        if pss and pss.digest.name != hashed.name:
            raise Refused(ReturnValue.MECHANISM_PARAM_INVALID)
        return HashingOperation(hashed, lambda digest: apply(digest, pss, hashed), length)
    return BufferedOperation(
        lambda signed: apply(signed, pss, None), lambda _: length, limits.PAYLOAD_BYTES_MAX
    )


def _sign(
    signatures: Signatures,
    key: TokenObject,
    signed: bytes,
    pss: Pss | None,
    hashed: hashes.HashAlgorithm | None,
) -> bytes:
    if key.get(Attribute.KEY_TYPE) == KeyType.EC:
        algorithm, signed = _CURVES[CURVES[key.get_bytes(Attribute.EC_PARAMS)]], fit_digest(key, signed)[0]
    elif pss:
        whole = pss.salt_bytes == pss.digest.digest_size and pss.mask.name == pss.digest.name
        if pss.digest.name not in _HASHES or not whole:
            raise Refused(ReturnValue.MECHANISM_PARAM_INVALID)
        if len(signed) != pss.digest.digest_size:
            raise Refused(ReturnValue.DATA_LEN_RANGE)
        algorithm = f"PS{_HASHES[pss.digest.name]}"
    elif hashed and hashed.name in _HASHES:
        algorithm = f"RS{_HASHES[hashed.name]}"
    else:
        algorithm, signed = "RSNULL", _digest_info(signed, hashed) if hashed else signed
        if not 1 <= len(signed) <= signature_bytes(key) - PADDING_BYTES:
            raise Refused(ReturnValue.DATA_LEN_RANGE)
    return signatures.sign(key.key_name, algorithm, signed)


def _digest_info(digest: bytes, kind: hashes.HashAlgorithm) -> bytes:
    from asn1crypto.algos import DigestInfo

    result: bytes = DigestInfo({"digest_algorithm": {"algorithm": kind.name}, "digest": digest}).dump()
    return result


def start_encrypt(pool: Pool, key: TokenObject, mechanism: RequestedMechanism) -> Operation:
    """Return an operation that encrypts locally with a public key, or in the pool with a secret key."""
    if mechanism.number in {Mechanism.RSA_PKCS, Mechanism.RSA_PKCS_OAEP}:
        _check_key_usage(key, Attribute.ENCRYPT, ObjectClass.PUBLIC_KEY, KeyType.RSA)
        length = signature_bytes(key)
        return BufferedOperation(
            lambda text: public_operations.encrypt(key, mechanism, text), lambda _: length, length
        )
    _check_key_usage(key, Attribute.ENCRYPT, ObjectClass.SECRET_KEY, KeyType.AES)
    if mechanism.number == Mechanism.AES_GCM:
        iv, data = _gcm(mechanism)
        added = _TAG_BYTES if iv else _IV_BYTES + _TAG_BYTES

        def seal(text: bytes) -> bytes:
            if iv:
                item = crypto_pb2.Plaintext(plaintext=text, additional_data=data, initialization_vector=iv)
                return encrypt_with_iv(pool, key.key_name, _aes(key, "GCM"), item)
            result = pool.encrypt(key.key_name, _aes(key, "GCM"), text, data)
            return result.initialization_vector + result.ciphertext + result.authentication_tag

        return BufferedOperation(seal, lambda length: length + added, limits.PAYLOAD_BYTES_MAX)
    return Blocks(pool, key.key_name, _aes(key, "CBC"), mechanism, encrypts=True)


def start_decrypt(pool: Pool, key: TokenObject, mechanism: RequestedMechanism) -> Operation:
    """Return an operation that decrypts with a private or secret key in the pool."""
    if mechanism.number in {Mechanism.RSA_PKCS, Mechanism.RSA_PKCS_OAEP}:
        _check_key_usage(key, Attribute.DECRYPT, ObjectClass.PRIVATE_KEY, KeyType.RSA)
        algorithm, length = rsa_algorithm(mechanism), signature_bytes(key)

        def open_(text: bytes) -> bytes:
            if len(text) != length:
                raise Refused(ReturnValue.ENCRYPTED_DATA_LEN_RANGE)
            return pool.decrypt(key.key_name, algorithm, crypto_pb2.Ciphertext(ciphertext=text))

        return BufferedOperation(
            open_, lambda _: length - PADDING_BYTES, length, ReturnValue.ENCRYPTED_DATA_LEN_RANGE
        )
    _check_key_usage(key, Attribute.DECRYPT, ObjectClass.SECRET_KEY, KeyType.AES)
    if mechanism.number == Mechanism.AES_GCM:
        iv, data = _gcm(mechanism)
        return BufferedOperation(
            lambda text: _open_gcm(pool, key, iv, data, text),
            lambda length: max(0, length - _TAG_BYTES - (0 if iv else _IV_BYTES)),
            limits.PAYLOAD_BYTES_MAX + _TAG_BYTES + _IV_BYTES,
            ReturnValue.ENCRYPTED_DATA_LEN_RANGE,
        )
    return Blocks(pool, key.key_name, _aes(key, "CBC"), mechanism, encrypts=False)


def _open_gcm(pool: Pool, key: TokenObject, iv: bytes, data: bytes, text: bytes) -> bytes:
    if not iv:
        iv, text = text[:_IV_BYTES], text[_IV_BYTES:]
    if len(text) < _TAG_BYTES:
        raise Refused(ReturnValue.ENCRYPTED_DATA_LEN_RANGE)
    sealed = crypto_pb2.Ciphertext(
        ciphertext=text[:-_TAG_BYTES],
        authentication_tag=text[-_TAG_BYTES:],
        initialization_vector=iv,
        additional_data=data,
    )
    if len(iv) != _IV_BYTES:
        return decrypt_with_iv(pool, key.key_name, _aes(key, "GCM"), sealed)
    return pool.decrypt(key.key_name, _aes(key, "GCM"), sealed)


def rsa_algorithm(mechanism: RequestedMechanism) -> str:
    """Return the pool's algorithm name for an RSA decryption or unwrap mechanism."""
    if mechanism.number == Mechanism.RSA_PKCS:
        return "RSA1_5"
    digest, mask, _ = mechanism.numbers
    name = _OAEP.get((digest, mask))
    if name is None or mechanism.byte_strings != (b"",):
        raise Refused(ReturnValue.MECHANISM_PARAM_INVALID)
    return name


def _gcm(mechanism: RequestedMechanism) -> tuple[bytes, bytes]:
    (iv, data), (_, tag_bits) = mechanism.byte_strings, mechanism.numbers
    fits = (not iv or len(iv) in limits.GCM_CALLER_IV_BYTES) and len(data) <= limits.PAYLOAD_BYTES_MAX
    if tag_bits != 8 * _TAG_BYTES or not fits:
        raise Refused(ReturnValue.MECHANISM_PARAM_INVALID)
    return iv, data


def _aes(key: TokenObject, mode: str) -> str:
    bits = key.get(Attribute.VALUE_LEN, 0)
    assert isinstance(bits, int)
    return f"A{8 * bits}{mode}"


def _check_key_usage(
    key: TokenObject, use: Attribute, kind: ObjectClass, key_type: KeyType | None = None
) -> None:
    if key.get(Attribute.CLASS) != kind or (key_type is not None and key.get(Attribute.KEY_TYPE) != key_type):
        raise Refused(ReturnValue.KEY_TYPE_INCONSISTENT)
    if not key.get(use, default=False):
        raise Refused(ReturnValue.KEY_FUNCTION_NOT_PERMITTED)
