"""Secure wrap: generates a wrapped key that can be unwrapped only for an attested environment.

The generated key never leaves the pool in plaintext (guarantee G3). A result is returned only if neither the
wrapping key nor the caller's roles changed during the request (guarantee G2, linearizability).
"""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import Final, NamedTuple, TypeVar

from hsm_pool.common.keys import algorithms
from hsm_pool.common.keys.algorithms import Algorithm
from hsm_pool.common.secret import SecretBytes
from hsm_pool.errors import DecryptionFailed
from hsm_pool.partition.core.access import roles
from hsm_pool.partition.core.keys import key_release, key_use, secure_wrap
from hsm_pool.partition.core.model import KeyOperation, ObjectVersion
from hsm_pool.partition.core.state import View
from hsm_pool.partition.crypto import key_transport, operations
from hsm_pool.partition.crypto.loaded_keys import LoadedKey
from hsm_pool.partition.runtime.partition import Partition
from hsm_pool.partition.services.keys.crypto import Use
from hsm_pool.partition.services.keys.key_release import may_read_policy
from hsm_pool.partition.services.keys.release_payload import ReleaseFormat, encrypted_key
from hsm_pool.partition.services.pipeline import named_objects
from hsm_pool.partition.services.pipeline.call import Call
from hsm_pool.partition.tokens.attestation import AttestationVerifier
from security_domain.encoding import canonical, encode

T = TypeVar("T")

ENCRYPTION_ALGORITHM: Final = "RSA_AES_KEY_WRAP_256"
"""The algorithm that encrypts an unwrapped key to the environment in the JWS. A request cannot choose it."""


class Unwrapped(NamedTuple):
    """An unwrapped key, encrypted to the attested environment in two formats."""

    version: ObjectVersion
    jws: str
    ciphertext: bytes
    """Azure's format: one RSA-OAEP-256 block, which is not signed."""


class SecureWraps:
    def __init__(self, partition: Partition, verifier: AttestationVerifier) -> None:
        self._partition = partition
        self._verifier = verifier

    def wrap(self, call: Call, use: Use) -> tuple[ObjectVersion, bytes]:
        """Generate a key and return it wrapped. The plaintext key is neither stored nor returned.

        Raises:
            OperationNotPermitted: The version does not have the secureWrapKey operation.
            KeyNotUsable: The version is disabled, not yet valid or expired.
            AlgorithmNotSupported: The algorithm does not support secure wrap with this key.
            NotFresh: The lease that allows this partition to serve reads has expired.
        """

        def wrapped(
            key: LoadedKey, version: ObjectVersion, algorithm: Algorithm, _name_claim: bool
        ) -> tuple[ObjectVersion, bytes]:
            new = SecretBytes(os.urandom(secure_wrap.WRAPPED_KEY_BYTES))
            return version, operations.wrap_key(key, algorithm, new.reveal())

        return self._run(call, use, KeyOperation.SECURE_WRAP_KEY, wrapped)

    def unwrap(
        self,
        call: Call,
        use: Use,
        wrapped_key: bytes,
        target_attestation_token: str,
        release_format: ReleaseFormat,
    ) -> Unwrapped:
        """Unwrap a key and return it encrypted to the attested environment.

        The attestation is checked before unwrapping, so a caller who does not meet the policy learns nothing
        about the ciphertext.

        Raises:
            OperationNotPermitted: The version does not have the secureUnwrapKey operation.
            AlgorithmNotSupported: The algorithm does not support secure wrap with this key.
            KeyReleaseRefused: The attestation is not acceptable, or does not meet the version's policy.
            DecryptionFailed: The key cannot be unwrapped, for any reason.
            NotFresh: The lease that allows this partition to serve reads has expired.
        """

        def unwrapped(
            key: LoadedKey, version: ObjectVersion, algorithm: Algorithm, name_claim: bool
        ) -> Unwrapped:
            policy = secure_wrap.policy_of(version)
            target = self._verifier.verify(target_attestation_token)
            key_release.check_target(
                policy,
                target.authority,
                target.claims,
                self._verifier.resolve_authority,
                name_claim=name_claim,
            )
            material = SecretBytes(operations.unwrap_key(key, algorithm, wrapped_key))
            if len(material) != secure_wrap.WRAPPED_KEY_BYTES:
                raise DecryptionFailed
            payload = {
                "request": {
                    "alg": algorithm.name,
                    "api-version": release_format.api_version,
                    "kid": release_format.key_name(version),
                    "value": encode(wrapped_key),
                },
                "response": {"key_hsm": encrypted_key(ENCRYPTION_ALGORITHM, target, material)},
            }
            return Unwrapped(
                version=version,
                jws=self._partition.attester.certify_release(canonical(payload)),
                ciphertext=key_transport.encrypt(target.public_key, material),
            )

        return self._run(call, use, KeyOperation.SECURE_UNWRAP_KEY, unwrapped)

    def _run(
        self,
        call: Call,
        use: Use,
        operation: KeyOperation,
        compute: Callable[[LoadedKey, ObjectVersion, Algorithm, bool], T],
    ) -> T:
        """Authorize and run a secure wrap or unwrap operation.

        The last argument of ``compute`` says whether the caller may read the key's release policy.
        """
        serving = self._partition.serving()
        replica = serving.replica

        def decide(view: View) -> tuple[ObjectVersion, bool]:
            version = named_objects.active_version(call, view, use.key)
            key_use.check_use(version, operation, lambda: replica.clock.object_time_ms(call.deadline))
            return version, may_read_policy(call, view, use.key)

        def run(decided: tuple[ObjectVersion, bool]) -> T:
            version, may_read = decided
            algorithm = algorithms.find(
                use.algorithm, version.key.key_type, version.key.curve, version.key.size_bits, operation
            )
            call.record.key_version, call.record.algorithm = version.version_id, algorithm.name
            return compute(serving.load_key(version), version, algorithm, may_read)

        decision = roles.permitted(call.access_to_object(use.key), decide)
        conflict_message = "the key or the caller's roles kept changing while it was used"
        return replica.respond(decision, run, call.deadline, conflict_message)
