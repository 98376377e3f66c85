"""Splits the key that encrypts a security domain's secrets into SLIP-39 (Shamir) shares.

The reference implementation (shamir-mnemonic) is documented as not hardened against side channels, so shares
are handled only in a short-lived process.

When only the minimum number of shares is available and one is wrong, SLIP-39 detects the error but cannot
tell which share caused it. The security-domain file therefore stores a hash of each share (its commitment),
which identifies the wrong share.
"""

from __future__ import annotations

import contextlib
import hashlib
import os
from collections.abc import Sequence

from shamir_mnemonic import constants
from shamir_mnemonic.shamir import EncryptedMasterSecret, decode_mnemonics, recover_ems, split_ems
from shamir_mnemonic.share import Share
from shamir_mnemonic.utils import MnemonicError

from security_domain.encoding import bind
from security_domain.errors import InvalidShare
from security_domain.secret import Secret

WRAPPING_KEY_BYTES = 32
WORDS = 33
_CHARACTERS_MAX = WORDS * 9
_EXPONENT = 0
"""SLIP-39's iteration exponent. It is the minimum, because a random key needs no key stretching."""


def split(key: Secret, required: int, total: int) -> list[str]:
    """Split a 32-byte key into ``total`` SLIP-39 shares, of which any ``required`` can recover the key.

    Each share is a mnemonic of 33 words. Every call uses new random polynomial coefficients.
    """
    if len(key) != WRAPPING_KEY_BYTES:
        raise InvalidShare(f"the key to split must be {WRAPPING_KEY_BYTES} bytes, got {len(key)}")
    identifier = int.from_bytes(os.urandom(2), "big") & ((1 << constants.ID_LENGTH_BITS) - 1)
    # Without a passphrase the "encrypted" master secret is what is split, directly.
    secret = EncryptedMasterSecret(identifier, True, _EXPONENT, key.reveal())
    (group,) = split_ems(1, [(required, total)], secret)
    return [share.mnemonic() for share in group]


def parse(mnemonic: str, required: int) -> Share:
    """Parse a share from its SLIP-39 mnemonic. Its length and parameters are checked before any costly work.

    Raises:
        InvalidShare: The mnemonic is not a share with the parameters that :func:`split` uses.
    """
    if len(mnemonic) > _CHARACTERS_MAX or len(mnemonic.split()) != WORDS:
        raise InvalidShare(f"a share must have {WORDS} words")
    share = None
    # Suppressed, not chained: the library's errors quote words of the share.
    with contextlib.suppress(MnemonicError, ValueError):
        share = Share.from_mnemonic(mnemonic)
    if share is None:
        raise InvalidShare("the words of a share are mistyped or incomplete")
    fits = (
        share.iteration_exponent == _EXPONENT
        and share.extendable
        and (share.group_index, share.group_threshold, share.group_count) == (0, 1, 1)
        and share.member_threshold == required
        and len(share.value) == WRAPPING_KEY_BYTES
    )
    if not fits:
        raise InvalidShare("the share's SLIP-39 parameters do not match this security domain")
    return share


def commitment(pool_id: str, generation: int, index: int, mnemonic: str) -> bytes:
    """Return the SHA-256 hash that the security-domain file stores in order to recognize a correct share.

    The hash covers the share's words, its index, the pool ID and the security domain's generation. It reveals
    nothing about the share, because the share is random.
    """
    return hashlib.sha256(bind("mhsm-sd/commitment/v1", pool_id, generation, index, mnemonic)).digest()


def combine(mnemonics: Sequence[str], required: int) -> Secret:
    """Recover the key from its SLIP-39 shares. ``mnemonics`` must hold exactly ``required`` different shares.

    Raises:
        InvalidShare: The number of distinct shares is wrong, or they are from different splits.
    """
    for mnemonic in mnemonics:
        parse(mnemonic, required)
    if len(set(mnemonics)) != required or len(mnemonics) != required:
        raise InvalidShare(f"exactly {required} different shares are needed")
    with contextlib.suppress(MnemonicError, ValueError):
        return Secret(recover_ems(decode_mnemonics(mnemonics)).ciphertext)
    raise InvalidShare("the shares do not belong together: they cannot be combined into one key")
