"""Creates and verifies the signatures with which security officers approve a change to the Payment HSM.

Both the officer's command-line program and the partition use this module.
"""

from __future__ import annotations

from typing import Final

from cryptography.exceptions import InvalidSignature
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import rsa

from hsm_pool.errors import InvalidField
from hsm_pool.partition.payment.crypto.ciphers import CipherKey
from hsm_pool.partition.payment.crypto.keys import SIZES
from mhsm.payment.v1 import payment_pb2
from security_domain.private_key import PSS, PrivateKey, sign_pss

LMK_ALGORITHM: Final = "A3"


def component_algorithm(proposal: payment_pb2.Proposal) -> str:
    """Return the algorithm code, such as "A3", of a ceremony's key components, or "" if it takes none."""
    return LMK_ALGORITHM if proposal.create_lmk.components else proposal.load_key.algorithm


def component_check_value(proposal: payment_pb2.Proposal, component: bytes) -> str:
    """Return the 16-digit check value of an officer's key component, or "" if the ceremony takes none.

    Raises:
        InvalidField: The component is missing or unexpected, or has the wrong length.
    """
    code = component_algorithm(proposal)
    if not code:
        if component:
            raise InvalidField("this ceremony does not take a key component", field="component")
        return ""
    algorithm, length = SIZES[code]
    if len(component) != length:
        raise InvalidField(f"the component must have {length} bytes, got {len(component)}", field="component")
    return CipherKey(algorithm, component).check_value(16)


def sign(key: PrivateKey, ceremony: payment_pb2.Ceremony, component: bytes = b"") -> bytes:
    """Sign an officer's approval of a ceremony.

    The signature covers the ceremony's statement, which is the text that describes the proposed change, and
    the check value of the officer's key component, if any.

    Raises:
        InvalidField: The key component is missing or unexpected, or has the wrong length.
    """
    message = _message(ceremony.statement, component_check_value(ceremony.proposal, component))
    return sign_pss(key, message)


def is_signed_by(key: rsa.RSAPublicKey, statement: str, check_value: str, signature: bytes) -> bool:
    """Return whether ``signature`` is an officer's approval, as :func:`sign` creates it."""
    try:
        key.verify(signature, _message(statement, check_value), PSS, hashes.SHA256())
    except InvalidSignature:
        return False
    return True


def _message(statement: str, check_value: str) -> bytes:
    return f"mhsm/payment-approval/v1\n{statement}\n{check_value}".encode()
