"""A partition that lacks the pool's keys obtains them from a peer.

The peer RPCs ``BeginHeal`` and ``Heal`` carry this transfer, and the state ``HEALING`` reports it. It is
unrelated to the fabric controller's automatic healing, which replaces a node.

Both sides present signed attestation evidence. The requester's evidence is bound to a nonce from each side,
the requester's TLS key and an ephemeral HPKE public key (RFC 9180). The peer encrypts the pool's keys to that
HPKE key, so an attacker who relays the connection cannot read them. The peer's own evidence is bound to the
resulting ciphertext, which shows the requester that the keys came from that peer.
"""

from __future__ import annotations

import os
import threading

from cryptography.hazmat.primitives import hpke
from cryptography.hazmat.primitives.asymmetric.x25519 import X25519PrivateKey, X25519PublicKey

from hsm_pool.common.secret import SecretBytes
from hsm_pool.errors import EvidenceRefused
from hsm_pool.partition.attestation.evidence import Attester, report_data
from hsm_pool.partition.attestation.verifier import Expected, Verifier
from hsm_pool.partition.deadline import boot_time
from hsm_pool.partition.store.sealing import PoolKeys
from mhsm.peer.v1 import peer_pb2

_SUITE = hpke.Suite(hpke.KEM.X25519, hpke.KDF.HKDF_SHA256, hpke.AEAD.AES_256_GCM)
_NONCE_BYTES = 32
_NONCE_SECONDS = 10.0
_NONCES_MAX = 16


class PeerSilent(Exception):
    """Raised when a peer that may have the pool's keys did not respond, or is not ready to send them yet."""


class KeyProvider:
    """Sends the pool's keys to a peer after verifying its attestation evidence. Thread-safe."""

    def __init__(self, attester: Attester, verifier: Verifier, pool_id: str, purpose: str = "heal") -> None:
        self._purpose = purpose
        self._attester = attester
        self._verifier = verifier
        self._pool_id = pool_id
        self._nonces: dict[bytes, float] = {}
        self._lock = threading.Lock()

    def begin(self) -> bytes:
        """Return a single-use nonce that a peer must include in its request for the pool's keys."""
        nonce = os.urandom(_NONCE_BYTES)
        now = boot_time()
        with self._lock:
            for old in [known for known, until in self._nonces.items() if until < now]:
                del self._nonces[old]
            while len(self._nonces) >= _NONCES_MAX:
                del self._nonces[next(iter(self._nonces))]
            self._nonces[nonce] = now + _NONCE_SECONDS
        return nonce

    def give(
        self,
        request: peer_pb2.HealRequest,
        peer_index: int,
        peer_tls_key: bytes,
        keys: PoolKeys,
        boot_count_min: int,
    ) -> peer_pb2.HealResponse:
        """Verify the requester's attestation evidence, and encrypt the pool keys to its HPKE public key.

        ``peer_index`` and ``peer_tls_key`` (SubjectPublicKeyInfo) come from the caller's TLS certificate.

        Raises:
            EvidenceRefused: The nonce is not known or the evidence does not verify.
        """
        self.verify(request, peer_tls_key, peer_index, peer_tls_key, boot_count_min)
        return self.respond(request, peer_tls_key, keys.export())

    def verify(
        self,
        request: peer_pb2.HealRequest,
        context: bytes,
        peer_index: int | None = None,
        peer_tls_key: bytes = b"",
        boot_count_min: int = 0,
    ) -> None:
        """The first half of :meth:`give`. The evidence must also cover ``context``."""
        with self._lock:
            until = self._nonces.pop(request.nonce, 0.0)
        if until < boot_time():
            raise EvidenceRefused("the nonce is unknown, already used or expired")
        transcript = (request.nonce, request.healing_nonce, request.hpke_public_key, context)
        expected = Expected(
            nonce=request.nonce,
            report_data=report_data(f"{self._purpose}/request", *transcript),
            exchange_key=request.hpke_public_key,
            peer_tls_key=peer_tls_key,
            pool_id=self._pool_id,
            partition_index=peer_index,
            boot_count_min=boot_count_min,
        )
        self._verifier.verify(request.evidence, expected)

    def respond(
        self, request: peer_pb2.HealRequest, context: bytes, secret: SecretBytes
    ) -> peer_pb2.HealResponse:
        """The second half of :meth:`give`: encrypt ``secret`` to a request that was verified."""
        transcript = (request.nonce, request.healing_nonce, request.hpke_public_key, context)
        info = report_data(f"{self._purpose}/info", *transcript)
        try:
            public_key = X25519PublicKey.from_public_bytes(request.hpke_public_key)
            sealed = _SUITE.encrypt(secret.reveal(), public_key, info)
        except ValueError:
            raise EvidenceRefused("the HPKE public key must be a valid X25519 key") from None
        response_data = report_data(f"{self._purpose}/response", *transcript, sealed)
        evidence = self._attester.attest(request.healing_nonce, response_data)
        return peer_pb2.HealResponse(sealed_pool_keys=sealed, evidence=evidence)


class TransferAttempt:
    """One attempt to obtain the pool's keys from one peer. In a pool, ``context`` is the caller's TLS key."""

    def __init__(
        self, attester: Attester, verifier: Verifier, pool_id: str, context: bytes, purpose: str = "heal"
    ) -> None:
        self._purpose = purpose
        self._attester = attester
        self._verifier = verifier
        self._pool_id = pool_id
        self._healing_nonce = os.urandom(_NONCE_BYTES)
        self._context = context
        self._key = X25519PrivateKey.generate()
        self._transcript: tuple[bytes, ...] = ()

    def request(self, nonce: bytes) -> peer_pb2.HealRequest:
        """Build the request for the pool's keys. Its attestation evidence includes the peer's ``nonce``."""
        public_key = self._key.public_key().public_bytes_raw()
        self._transcript = (nonce, self._healing_nonce, public_key, self._context)
        data = report_data(f"{self._purpose}/request", *self._transcript)
        return peer_pb2.HealRequest(
            nonce=nonce,
            healing_nonce=self._healing_nonce,
            hpke_public_key=public_key,
            evidence=self._attester.attest(nonce, data, public_key),
        )

    def open(self, response: peer_pb2.HealResponse, peer_index: int) -> PoolKeys:
        """Verify the peer's attestation evidence and decrypt the pool keys.

        Raises:
            EvidenceRefused: The evidence does not verify or the keys cannot be decrypted.
        """
        secret = self.open_secret(response, peer_index)
        try:
            return PoolKeys(self._pool_id, secret)
        except Exception:  # noqa: BLE001 - protobuf raises several types
            raise EvidenceRefused("the pool keys that the peer sent cannot be decrypted") from None

    def open_secret(self, response: peer_pb2.HealResponse, peer_index: int | None = None) -> SecretBytes:
        data = report_data(f"{self._purpose}/response", *self._transcript, response.sealed_pool_keys)
        expected = Expected(self._healing_nonce, data, pool_id=self._pool_id, partition_index=peer_index)
        self._verifier.verify(response.evidence, expected)
        info = report_data(f"{self._purpose}/info", *self._transcript)
        try:
            return SecretBytes(_SUITE.decrypt(response.sealed_pool_keys, self._key, info))
        except Exception:  # noqa: BLE001 - HPKE raises several types
            raise EvidenceRefused("the pool keys that the peer sent cannot be decrypted") from None
