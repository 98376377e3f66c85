"""Publishes firmware images to an offline repository, signed as The Update Framework (TUF) specifies.

The root and targets metadata are signed by two of three offline keys. The snapshot and timestamp metadata
each have one online key, so that the timestamp can be renewed often. The timestamp expires after a week,
which lets partitions detect an attacker who keeps serving old metadata (a freeze attack). The other metadata
expires after a year.

Source: The Update Framework (TUF) specification 1.0, through python-tuf.
"""

from __future__ import annotations

import hashlib
import os
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.ed25519 import Ed25519PrivateKey
from securesystemslib.exceptions import StorageError
from securesystemslib.signer import CryptoSigner, Signer
from tuf.api.exceptions import RepositoryError
from tuf.api.metadata import Metadata, Root, Snapshot, TargetFile, Targets, Timestamp

from hsm_pool.common.files import json_files
from hsm_pool.common.files.atomic_write import publish, write_new_file
from hsm_pool.errors import FirmwareRefused
from hsm_pool.partition.firmware.image import IMAGE_BYTES_MAX
from hsm_pool.partition.firmware.published_images import Published, images_of, target_path
from security_domain import key_files
from security_domain.errors import UnreadableFile

OFFLINE_KEYS = 3
THRESHOLD = 2
OFFLINE_VALIDITY = timedelta(days=365)
ONLINE_VALIDITY = timedelta(days=7)
RENEWED_BEFORE = timedelta(days=60)
"""How long before expiry the snapshot and targets metadata are renewed and the root's expiry is reported."""
_OFFLINE_ROLES = ("root", "targets")
_ONLINE_ROLES = ("snapshot", "timestamp")
KEY_BYTES_MAX = 4096


def generate_keys(directory: Path) -> list[Path]:
    """Generate a new repository's keys: three offline keys and one each for snapshot and timestamp.

    Raises:
        FileExistsError: A key file already exists. It is not overwritten.
    """
    names = [f"offline-{number}.key" for number in range(1, OFFLINE_KEYS + 1)]
    paths = [directory / name for name in [*names, *(f"{role}.key" for role in _ONLINE_ROLES)]]
    for path in paths:
        pem = Ed25519PrivateKey.generate().private_bytes(
            serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, serialization.NoEncryption()
        )
        write_new_file(path, pem)
    return paths


def load_key(path: Path) -> CryptoSigner:
    """Load a key from :func:`generate_keys`, or raise FirmwareRefused if it is not an Ed25519 private key."""
    with path.open("rb") as file:
        content = file.read(KEY_BYTES_MAX)
    try:
        key = key_files.private_key(content)
    except UnreadableFile:
        raise FirmwareRefused(
            f"{path.name} is not a firmware key: expected an unencrypted Ed25519 private key"
        ) from None
    if not isinstance(key, Ed25519PrivateKey):
        raise FirmwareRefused(f"{path.name} is not an Ed25519 key")
    return CryptoSigner(key)


class Repository:
    """A firmware repository in a directory. Every change becomes visible atomically.

    ``metadata/`` holds the signed TUF metadata, and ``targets/`` holds the images, named by digest. Changes
    are atomic because readers start from the timestamp metadata: that file is replaced last, and the files
    that it references are never overwritten.
    """

    def __init__(self, directory: Path) -> None:
        self._metadata, self._targets = directory / "metadata", directory / "targets"

    @staticmethod
    def create(directory: Path, keys: Path) -> Repository:
        """Create an empty repository, signed with keys from :func:`generate_keys`.

        Raises:
            FileExistsError: The directory already holds a repository. It is not modified.
        """
        repository = Repository(directory)
        for path in (repository._metadata, repository._targets):
            path.mkdir(parents=True, exist_ok=False)
            path.chmod(0o755)
        now = _now()
        offline = [load_key(keys / f"offline-{number}.key") for number in range(1, OFFLINE_KEYS + 1)]
        online = {role: load_key(keys / f"{role}.key") for role in _ONLINE_ROLES}
        root = Root(expires=now + OFFLINE_VALIDITY, consistent_snapshot=True)
        for role in _OFFLINE_ROLES:
            for signer in offline:
                root.add_key(signer.public_key, role)
            root.roles[role].threshold = THRESHOLD
        for role, signer in online.items():
            root.add_key(signer.public_key, role)
        repository._write("1.root.json", Metadata(root), offline[:THRESHOLD])
        repository._publish(Targets(version=1, expires=now + OFFLINE_VALIDITY), offline[:THRESHOLD], online)
        return repository

    def publish(
        self, content: bytes, published: Published, offline: Sequence[Path], snapshot: Path, timestamp: Path
    ) -> None:
        """Publish a firmware image: add it to the repository and sign the updated metadata.

        ``published`` is recorded in the metadata. ``offline`` must have two of the offline keys.

        Raises:
            FirmwareRefused: The version is not higher than all published ones, the security version
                (anti-rollback number) is lower than a published one, the image is too large, the root has
                expired, or the keys are not this repository's.
        """
        root = self._newest("root").signed
        if root.is_expired(_now()):
            raise FirmwareRefused(
                f"the repository's root expired on {root.expires:%Y-%m-%d}; "
                "renew it with mhsm firmware renew-root"
            )
        if len(content) > IMAGE_BYTES_MAX:
            raise FirmwareRefused(f"the image must be at most {IMAGE_BYTES_MAX} bytes, got {len(content)}")
        signers = [load_key(path) for path in offline]
        if len({signer.public_key.keyid for signer in signers}) < THRESHOLD:
            raise FirmwareRefused(
                f"{THRESHOLD} different offline keys are needed to sign the firmware metadata"
            )
        targets = self._newest("targets").signed
        known = images_of(targets)
        if known and published.manifest.version <= max(known):
            raise FirmwareRefused(f"version {max(known)} is already published: a new version must be higher")
        least = max((image.manifest.security_version for image in known.values()), default=0)
        if published.manifest.security_version < least:
            raise FirmwareRefused(
                f"security version {least} is already published: a new image must not have a lower one"
            )
        name = target_path(published.manifest.version)
        target = TargetFile.from_data(name, content, ["sha256", "sha512"])
        target.unrecognized_fields["custom"] = {
            "version": published.manifest.version,
            "security_version": published.manifest.security_version,
            "product_id": published.manifest.product_id,
            "measurement": published.measurement.hex(),
        }
        targets.targets[name] = target
        targets.version += 1
        targets.expires = _now() + OFFLINE_VALIDITY
        digest = hashlib.sha256(content).hexdigest()
        self._write_file(self._targets / f"{digest}.{name}", content)
        self._publish(targets, signers, {"snapshot": load_key(snapshot), "timestamp": load_key(timestamp)})

    def renew(self, timestamp: Path, snapshot: Path | None, offline: Sequence[Path]) -> list[str]:
        """Re-sign the timestamp metadata, and the snapshot and targets metadata if they expire soon.

        Partitions reject a repository whose timestamp has expired, because an attacker might be withholding
        newer metadata (a freeze attack).

        Returns:
            The names of the TUF roles whose metadata was signed. "timestamp" is always included. "snapshot"
            is included if its key was given and the snapshot or targets metadata expires within
            ``RENEWED_BEFORE``. "targets" is included if it expires within that time, and the snapshot key and
            enough offline keys were given.

        Raises:
            FirmwareRefused: A key does not belong to this repository.
        """
        ending = set(self.expiring()) - {"root"}
        online = {"timestamp": load_key(timestamp)}
        if not ending or snapshot is None:
            self._publish_timestamp(self._newest("timestamp").signed.snapshot_meta.version, online)
            return ["timestamp"]
        online["snapshot"] = load_key(snapshot)
        targets = self._newest("targets").signed
        if "targets" in ending and len(offline) >= THRESHOLD:
            targets.version += 1
            targets.expires = _now() + OFFLINE_VALIDITY
            self._publish(targets, [load_key(path) for path in offline], online)
            return ["timestamp", "snapshot", "targets"]
        self._publish_snapshot(targets.version, online)
        return ["timestamp", "snapshot"]

    def renew_root(self, offline: Sequence[Path]) -> None:
        """Sign a new version of the TUF root metadata, with the same keys and a later expiry date.

        ``offline`` must have two of the offline keys. Partitions need no new configuration: they verify the
        new version starting from the root that they already trust.

        Raises:
            FirmwareRefused: The keys do not belong to this repository.
        """
        root = self._newest("root").signed
        root.version += 1
        root.expires = _now() + OFFLINE_VALIDITY
        self._write(f"{root.version}.root.json", Metadata(root), [load_key(path) for path in offline])

    def expirations(self) -> dict[str, datetime]:
        """Return the expiry time of each TUF role's metadata.

        Partitions reject the repository as soon as the metadata of any role has expired.
        """
        return {role: self._newest(role).signed.expires for role in (*_OFFLINE_ROLES, *_ONLINE_ROLES)}

    def expiring(self) -> list[str]:
        """Return the roles, except the short-lived timestamp, that expire within ``RENEWED_BEFORE``."""
        limit = _now() + RENEWED_BEFORE
        return [role for role, end in self.expirations().items() if role != "timestamp" and end < limit]

    def images(self) -> dict[int, Published]:
        """Return the published images by version, without verifying signatures."""
        return images_of(self._newest("targets").signed)

    def root(self) -> bytes:
        """Return version 1 of the TUF root metadata, which partitions use as their initial trust anchor."""
        return json_files.read_content(self._metadata / "1.root.json")

    def _publish(
        self, targets: Targets, offline: Sequence[CryptoSigner], online: dict[str, CryptoSigner]
    ) -> None:
        self._write(f"{targets.version}.targets.json", Metadata(targets), offline)
        self._publish_snapshot(targets.version, online)

    def _publish_snapshot(self, targets_version: int, online: dict[str, CryptoSigner]) -> None:
        snapshot = Snapshot(version=1, expires=_now() + OFFLINE_VALIDITY)
        if self._is_published():
            snapshot.version = self._newest("snapshot").signed.version + 1
        snapshot.meta["targets.json"].version = targets_version
        self._write(f"{snapshot.version}.snapshot.json", Metadata(snapshot), [online["snapshot"]])
        self._publish_timestamp(snapshot.version, online)

    def _publish_timestamp(self, snapshot_version: int, online: dict[str, CryptoSigner]) -> None:
        stamp = Timestamp(version=1, expires=_now() + ONLINE_VALIDITY)
        if self._is_published():
            stamp.version = self._newest("timestamp").signed.version + 1
        stamp.snapshot_meta.version = snapshot_version
        self._replace_timestamp(Metadata(stamp), online["timestamp"])

    def _is_published(self) -> bool:
        return (self._metadata / "timestamp.json").exists()

    def _replace_timestamp(self, metadata: Metadata[Timestamp], signer: CryptoSigner) -> None:
        self._sign("timestamp", metadata, [signer])
        new = self._metadata / f".timestamp-{os.getpid()}-{metadata.signed.version}"
        self._write_file(new, metadata.to_bytes())
        publish(new, self._metadata / "timestamp.json")

    def _write(self, name: str, metadata: Metadata[Any], signers: Sequence[CryptoSigner]) -> None:
        self._sign(name.split(".")[1], metadata, signers)
        self._write_file(self._metadata / name, metadata.to_bytes())

    @staticmethod
    def _write_file(path: Path, content: bytes) -> None:
        """Write a new repository file. Readers ignore it until the timestamp metadata refers to it.

        If the file exists, it was left by an interrupted publication, and is replaced.
        """
        path.unlink(missing_ok=True)
        write_new_file(path, content, 0o644)
        path.chmod(0o644)  # regardless of the umask, because partitions may run as another user

    def _sign(self, role: str, metadata: Metadata[Any], signers: Sequence[Signer]) -> None:
        metadata.signatures.clear()
        for signer in signers:
            metadata.sign(signer, append=True)
        root = metadata.signed if isinstance(metadata.signed, Root) else self._newest("root").signed
        try:
            root.verify_delegate(role, metadata.signed_bytes, metadata.signatures)
        except RepositoryError:
            raise FirmwareRefused(
                f"these keys are not authorized to sign the {role} metadata of this repository"
            ) from None

    def _newest(self, role: str) -> Metadata[Any]:
        """Return the currently published metadata of a TUF role, such as "targets".

        Newer snapshot and targets files are ignored until the timestamp metadata references them.
        """
        try:
            if role == "root":
                roots = [int(path.name.partition(".")[0]) for path in self._metadata.glob("*.root.json")]
                return Metadata.from_file(str(self._metadata / f"{max(roots, default=1)}.root.json"))
            stamp: Metadata[Any] = Metadata.from_file(str(self._metadata / "timestamp.json"))
            if role == "timestamp":
                return stamp
            version = stamp.signed.snapshot_meta.version
            snapshot: Metadata[Any] = Metadata.from_file(str(self._metadata / f"{version}.snapshot.json"))
            if role == "snapshot":
                return snapshot
            version = snapshot.signed.meta["targets.json"].version
            return Metadata.from_file(str(self._metadata / f"{version}.targets.json"))
        except (RepositoryError, StorageError, OSError, ValueError):
            raise FirmwareRefused("this is not a firmware repository") from None


def _now() -> datetime:
    return datetime.now(UTC).replace(microsecond=0)
