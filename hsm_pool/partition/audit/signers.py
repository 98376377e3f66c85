"""The keys that sign a pool's audit log checkpoints. Their certificates chain to the owner's root CA."""

from __future__ import annotations

from cryptography import x509

from hsm_pool.partition.audit.checkpoint import (
    CheckpointInvalid,
    Note,
    SignerKey,
    VerifyEd25519,
    signer_of,
    verify_with_openssl,
)


class Signers:
    """The trusted keys of a pool's checkpoints, certified by the owner's ``root``. Names may repeat."""

    def __init__(
        self, pool_id: str, root: x509.Certificate, ed25519: VerifyEd25519 = verify_with_openssl
    ) -> None:
        self.ed25519 = ed25519
        self._pool_id, self._root = pool_id, root
        self._keys: dict[str, list[SignerKey]] = {}

    def trust(self, key: SignerKey) -> None:
        """Verify a signer key's certificate, and add the key to the set of trusted keys.

        Raises:
            CheckpointInvalid: The key is not certified for a partition of this pool.
        """
        known = self._keys.setdefault(key.name, [])
        if key not in known:
            key.check(self._root, self._pool_id)
            known.append(key)

    def has_keys(self) -> bool:
        return any(self._keys.values())

    def key_for_line(self, line: str) -> SignerKey:
        """Return the key that a checkpoint's signature line refers to.

        If several keys have the signer's name, the key ID in the line selects among them.

        Raises:
            CheckpointInvalid: No key of this name is certified.
        """
        known = self._keys.get(signer_of(line))
        if not known:
            raise CheckpointInvalid(f"no valid certificate was found for the signer {signer_of(line)[:100]}")
        if len(known) == 1:
            return known[0]
        return next((key for key in known if key.is_named_by(line)), known[0])

    def repeated_names(self) -> dict[str, int]:
        """Return each signer name that several keys share, together with the number of those keys."""
        return {name: len(keys) for name, keys in self._keys.items() if len(keys) > 1}

    def check_note(self, note: Note, partition: int) -> dict[int, int]:
        """Verify all signatures on an audit log checkpoint.

        The first signature must come from ``partition``, which owns the log. The remaining ones are
        cosignatures, which must come from other partitions.

        Returns:
            The timestamp of each cosignature in seconds since 1970, by partition.

        Raises:
            CheckpointInvalid: A signature is invalid or its key is not certified.
        """
        own = f"{self._pool_id}/partition/{partition}/"
        if not note.signatures or not signer_of(note.signatures[0]).startswith(own):
            raise CheckpointInvalid(
                f"checkpoint {note.checkpoint.number} is not signed by its partition, which owns the log"
            )
        self.key_for_line(note.signatures[0]).verify(note.checkpoint, note.signatures[0], self.ed25519)
        cosigned = {}
        for line in note.signatures[1:]:
            if signer_of(line).startswith(own):
                raise CheckpointInvalid("a partition has cosigned its own checkpoint")
            key = self.key_for_line(line)
            cosigned[key.partition] = key.verify_cosignature(note.checkpoint, line, self.ed25519)
        return cosigned
