"""Checks a case against an implementation: the crypto functions, or a pool over gRPC."""

from __future__ import annotations

from dataclasses import replace
from typing import Protocol

import pytest

from hsm_pool.common.keys.algorithms import Algorithm, Scheme
from hsm_pool.common.keys.key_kinds import KeyOperation
from hsm_pool.errors import DecryptionFailed, DigestLength
from tests.vectors.cases import Case, Outcome

_DETERMINISTIC = {
    Scheme.RSA_PKCS1V15,
    Scheme.RSA_NO_DIGEST_INFO,
    Scheme.HMAC,
    Scheme.AES_CBC,
    Scheme.AES_CBC_PADDED,
    Scheme.AES_KW,
    Scheme.AES_KW_PADDED,
}
_RECEIVING = {
    KeyOperation.VERIFY: KeyOperation.VERIFY,
    KeyOperation.DECRYPT: KeyOperation.DECRYPT,
    KeyOperation.UNWRAP_KEY: KeyOperation.UNWRAP_KEY,
    KeyOperation.SECURE_UNWRAP_KEY: KeyOperation.UNWRAP_KEY,
}


class Implementation(Protocol):
    """Both directions of one operation with one key."""

    def receive(self, case: Case) -> bytes | None:
        """Decrypt or unwrap; or verify, and return the digest if the signature is valid."""

    def send(self, case: Case) -> Case:
        """Sign, encrypt or wrap ``case.plain``, and return the case with that output."""


def receiving_operations(algorithm: Algorithm) -> list[KeyOperation]:
    """Return which of verify, decrypt and unwrap an algorithm has; secure unwrap uses unwrap's function."""
    return sorted({_RECEIVING[operation] for operation in algorithm.operations & _RECEIVING.keys()})


def check(implementation: Implementation, case: Case) -> None:
    """Assert the case's outcome. For a valid case with a private key, also check the sender's output."""
    if case.outcome is Outcome.DIGEST_LENGTH:
        for direction in (implementation.receive, implementation.send):
            with pytest.raises(DigestLength):
                direction(case)
        return
    try:
        result = implementation.receive(case)
    except DecryptionFailed:
        result = None
    if case.outcome is Outcome.REJECTED:
        assert result is None, f"accepted: {case.label}: {case}"
    elif case.outcome is Outcome.IMPLICITLY_REJECTED:
        assert result is not None, f"the error reveals the padding: {case}"
        # The substitute has a pseudo-random length; a very short one may match by chance.
        assert len(result) < 4 or not case.plain.endswith(result), f"the block is revealed: {case}"
        assert implementation.receive(case) == result, f"the substitute changes: {case}"
    else:
        assert result == case.plain, f"rejected or wrong: {case.label}: {case}"
        if case.algorithm.scheme is Scheme.AES_GCM:
            case = replace(case, iv=b"")  # the pool generates the nonce
        if case.key.importable or case.algorithm.scheme is Scheme.HMAC:
            sent = implementation.send(case)
            if case.algorithm.scheme in _DETERMINISTIC:
                assert sent == case
            else:
                assert implementation.receive(sent) == case.plain, sent
