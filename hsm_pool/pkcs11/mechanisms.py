"""The mechanisms that the token supports.

The token supports the mechanisms that the pool implements. It also supports those that need no secret key,
such as hashing, which the PKCS #11 server runs itself. HMAC is not supported, because the pool's HS256 takes
a digest as input instead of a whole message. Raw RSA and key agreement are not supported either.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Final

from cryptography.hazmat.primitives import hashes

from hsm_pool.pkcs11.constants import Mechanism, MechanismFlag, ReturnValue
from hsm_pool.pkcs11.refusals import Refused

_SIGNS: Final = MechanismFlag.SIGN | MechanismFlag.VERIFY
_ENCRYPTS: Final = MechanismFlag.ENCRYPT | MechanismFlag.DECRYPT
_WRAPS: Final = MechanismFlag.WRAP | MechanismFlag.UNWRAP
_CURVES: Final = MechanismFlag.EC_F_P | MechanismFlag.EC_NAMED_CURVE | MechanismFlag.EC_UNCOMPRESS
_RSA: Final = (2048, 4096)
_EC: Final = (256, 521)
_AES: Final = (16, 32)

INFORMATION: Final[dict[int, tuple[int, int, MechanismFlag]]] = {
    Mechanism.RSA_PKCS_KEY_PAIR_GEN: (*_RSA, MechanismFlag.GENERATE_KEY_PAIR),
    Mechanism.RSA_PKCS: (*_RSA, _SIGNS | _ENCRYPTS | _WRAPS),
    Mechanism.RSA_PKCS_OAEP: (*_RSA, _ENCRYPTS | _WRAPS),
    Mechanism.RSA_PKCS_PSS: (*_RSA, _SIGNS),
    Mechanism.SHA1_RSA_PKCS: (*_RSA, _SIGNS),
    Mechanism.SHA224_RSA_PKCS: (*_RSA, _SIGNS),
    Mechanism.SHA256_RSA_PKCS: (*_RSA, _SIGNS),
    Mechanism.SHA384_RSA_PKCS: (*_RSA, _SIGNS),
    Mechanism.SHA512_RSA_PKCS: (*_RSA, _SIGNS),
    Mechanism.SHA256_RSA_PKCS_PSS: (*_RSA, _SIGNS),
    Mechanism.SHA384_RSA_PKCS_PSS: (*_RSA, _SIGNS),
    Mechanism.SHA512_RSA_PKCS_PSS: (*_RSA, _SIGNS),
    Mechanism.EC_KEY_PAIR_GEN: (*_EC, MechanismFlag.GENERATE_KEY_PAIR | _CURVES),
    Mechanism.ECDSA: (*_EC, _SIGNS | _CURVES),
    Mechanism.ECDSA_SHA1: (*_EC, _SIGNS | _CURVES),
    Mechanism.ECDSA_SHA224: (*_EC, _SIGNS | _CURVES),
    Mechanism.ECDSA_SHA256: (*_EC, _SIGNS | _CURVES),
    Mechanism.ECDSA_SHA384: (*_EC, _SIGNS | _CURVES),
    Mechanism.ECDSA_SHA512: (*_EC, _SIGNS | _CURVES),
    Mechanism.AES_KEY_GEN: (*_AES, MechanismFlag.GENERATE),
    Mechanism.AES_ECB: (*_AES, _ENCRYPTS),
    Mechanism.AES_CBC: (*_AES, _ENCRYPTS),
    Mechanism.AES_CBC_PAD: (*_AES, _ENCRYPTS),
    Mechanism.AES_GCM: (*_AES, _ENCRYPTS),
    Mechanism.SHA_1: (0, 0, MechanismFlag.DIGEST),
    Mechanism.SHA224: (0, 0, MechanismFlag.DIGEST),
    Mechanism.SHA256: (0, 0, MechanismFlag.DIGEST),
    Mechanism.SHA384: (0, 0, MechanismFlag.DIGEST),
    Mechanism.SHA512: (0, 0, MechanismFlag.DIGEST),
}
"""Each mechanism's minimum and maximum key size (in bits; in bytes for AES) and its flags."""


def require_mechanism(mechanism: int, use: MechanismFlag) -> None:
    """Fail with CKR_MECHANISM_INVALID unless the mechanism supports this operation."""
    if mechanism not in INFORMATION or not INFORMATION[mechanism][2] & use:
        raise Refused(ReturnValue.MECHANISM_INVALID)


DIGESTS: Final[dict[int, type[hashes.HashAlgorithm]]] = {
    Mechanism.SHA_1: hashes.SHA1,
    Mechanism.SHA224: hashes.SHA224,
    Mechanism.SHA256: hashes.SHA256,
    Mechanism.SHA384: hashes.SHA384,
    Mechanism.SHA512: hashes.SHA512,
}
MASKS: Final[dict[int, type[hashes.HashAlgorithm]]] = {
    1: hashes.SHA1,
    2: hashes.SHA256,
    3: hashes.SHA384,
    4: hashes.SHA512,
    5: hashes.SHA224,
}
"""The hash of each mask generation function (CKG_MGF1_*)."""


@dataclass(frozen=True, slots=True)
class Signing:
    """The signature scheme and hash of a signing mechanism."""

    scheme: Mechanism
    digest: type[hashes.HashAlgorithm] | None = None
    """The hash applied to the message; None if the caller supplies a digest."""


SIGNATURES: Final[dict[int, Signing]] = {
    Mechanism.RSA_PKCS: Signing(Mechanism.RSA_PKCS),
    Mechanism.SHA1_RSA_PKCS: Signing(Mechanism.RSA_PKCS, hashes.SHA1),
    Mechanism.SHA224_RSA_PKCS: Signing(Mechanism.RSA_PKCS, hashes.SHA224),
    Mechanism.SHA256_RSA_PKCS: Signing(Mechanism.RSA_PKCS, hashes.SHA256),
    Mechanism.SHA384_RSA_PKCS: Signing(Mechanism.RSA_PKCS, hashes.SHA384),
    Mechanism.SHA512_RSA_PKCS: Signing(Mechanism.RSA_PKCS, hashes.SHA512),
    Mechanism.RSA_PKCS_PSS: Signing(Mechanism.RSA_PKCS_PSS),
    Mechanism.SHA256_RSA_PKCS_PSS: Signing(Mechanism.RSA_PKCS_PSS, hashes.SHA256),
    Mechanism.SHA384_RSA_PKCS_PSS: Signing(Mechanism.RSA_PKCS_PSS, hashes.SHA384),
    Mechanism.SHA512_RSA_PKCS_PSS: Signing(Mechanism.RSA_PKCS_PSS, hashes.SHA512),
    Mechanism.ECDSA: Signing(Mechanism.ECDSA),
    Mechanism.ECDSA_SHA1: Signing(Mechanism.ECDSA, hashes.SHA1),
    Mechanism.ECDSA_SHA224: Signing(Mechanism.ECDSA, hashes.SHA224),
    Mechanism.ECDSA_SHA256: Signing(Mechanism.ECDSA, hashes.SHA256),
    Mechanism.ECDSA_SHA384: Signing(Mechanism.ECDSA, hashes.SHA384),
    Mechanism.ECDSA_SHA512: Signing(Mechanism.ECDSA, hashes.SHA512),
}
