"""Secure key release: exports a key, encrypted to an environment that meets its release policy.

The key never leaves the pool in plaintext (guarantee G3). It is released only if neither the key nor the
caller's roles changed during the request (guarantee G2, linearizability).
"""

from __future__ import annotations

from hsm_pool import limits
from hsm_pool.errors import InvalidField
from hsm_pool.partition.core.access import roles
from hsm_pool.partition.core.keys import key_release
from hsm_pool.partition.core.model import KeyReleasePolicy, ObjectVersion, Retention
from hsm_pool.partition.core.state import View, pool_record
from hsm_pool.partition.crypto import key_transport
from hsm_pool.partition.runtime.partition import Partition
from hsm_pool.partition.services.keys.release_payload import ReleaseFormat, encrypted_key, released_key
from hsm_pool.partition.services.pipeline import named_objects
from hsm_pool.partition.services.pipeline.call import Call, ObjectReference
from hsm_pool.partition.tokens.attestation import AttestationVerifier
from security_domain.encoding import canonical


class KeyReleases:
    def __init__(self, partition: Partition, verifier: AttestationVerifier) -> None:
        self._partition = partition
        self._verifier = verifier

    def release(
        self,
        call: Call,
        key: ObjectReference,
        target_attestation_token: str,
        release_format: ReleaseFormat,
        *,
        encryption_algorithm: str = "",
        nonce: str = "",
    ) -> str:
        """Return a JWS that contains a key version, encrypted to the attested environment's public key.

        The caller's roles and the key's state are checked before the attestation token, so that an
        unauthorized caller learns nothing about the key's release policy.

        Raises:
            OperationNotPermitted: The version is not exportable.
            KeyReleaseRefused: The attestation is not acceptable, or does not meet the version's policy.
            NotFresh: The lease that allows this partition to serve reads has expired.
        """
        serving = self._partition.serving()
        algorithm = encryption_algorithm or key_transport.CKM_RSA_AES_KEY_WRAP
        key_transport.check_encryption_algorithm(algorithm)
        if len(nonce) > limits.RELEASE_NONCE_LENGTH_MAX:
            raise InvalidField(
                f"nonce must be at most {limits.RELEASE_NONCE_LENGTH_MAX} characters, got {len(nonce)}",
                field="nonce",
            )

        def decide(view: View) -> tuple[ObjectVersion, KeyReleasePolicy, Retention]:
            version = named_objects.active_version(call, view, key)
            policy = key_release.check_exportable(version)
            return version, policy, pool_record(view).retention

        def released(decided: tuple[ObjectVersion, KeyReleasePolicy, Retention]) -> str:
            version, policy, retention = decided
            call.record.key_version, call.record.algorithm = version.version_id, algorithm
            target = self._verifier.verify(target_attestation_token)
            key_release.check_target(
                policy, target.authority, target.claims, self._verifier.resolve_authority
            )
            encrypted = encrypted_key(algorithm, target, serving.open_material(version))
            name = release_format.key_name(version)
            request = {"api-version": release_format.api_version, "enc": algorithm, "kid": name}
            if nonce:
                request["nonce"] = nonce
            response = {"key": released_key(version, policy, retention, name, encrypted)}
            return self._partition.attester.certify_release(
                canonical({"request": request, "response": response})
            )

        decision = roles.permitted(call.access_to_object(key), decide)
        conflict_message = "the key or the caller's roles kept changing while it was released"
        return serving.replica.respond(decision, released, call.deadline, conflict_message)
