"""Downloads and verifies firmware images.

Each partition does this itself, so that it does not have to trust the fabric controller (guarantee G5). The
controller tells the partition only which version number to fetch. The partition accepts content from the
repository only if its metadata (The Update Framework, TUF) chains to the root that was pinned at
provisioning. It rejects content that is unsigned, substituted, older than content already seen, expired, or
of the wrong length.
"""

from __future__ import annotations

import os
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from datetime import UTC, datetime
from io import BytesIO, FileIO
from pathlib import Path
from urllib.parse import unquote, urlsplit

from tuf.api.exceptions import (
    DownloadError,
    DownloadHTTPError,
    DownloadLengthMismatchError,
    ExpiredMetadataError,
    RepositoryError,
)
from tuf.api.metadata import Metadata, Targets
from tuf.ngclient import FetcherInterface, Updater, UpdaterConfig

from hsm_pool.common.files import json_files
from hsm_pool.common.files.atomic_write import write_atomically
from hsm_pool.common.files.regular_files import open_regular_file
from hsm_pool.errors import FirmwareRefused
from hsm_pool.partition.firmware.expiry import METADATA_BYTES_MAX
from hsm_pool.partition.firmware.failures import Failure
from hsm_pool.partition.firmware.image import IMAGE_BYTES_MAX
from hsm_pool.partition.firmware.published_images import Published, images_of, target_path

_NEW_ROOTS_MAX = 256
"""How many root versions one refresh downloads. The next one continues from there."""
_CHUNK_BYTES = 64 * 1024


class _Files(FetcherInterface):
    """A TUF fetcher for ``file:`` URLs. It rejects URLs outside the firmware repository's directory."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory.resolve()

    @contextmanager
    def download_file(self, url: str, max_length: int) -> Iterator[BytesIO]:
        """Download into memory. The base class uses a file in /tmp, to which Landlock denies access."""
        with BytesIO() as content:
            for chunk in self.fetch(url):
                content.write(chunk)
                if content.tell() > max_length:
                    raise DownloadLengthMismatchError(f"the file must be at most {max_length} bytes")
            content.seek(0)
            yield content

    def _fetch(self, url: str) -> Iterator[bytes]:
        path = Path(unquote(urlsplit(url).path)).resolve()
        if urlsplit(url).scheme != "file" or not path.is_relative_to(self._directory):
            raise DownloadError("the URL must point to a file inside the firmware repository")
        try:
            # A hostile repository could contain a pipe or a device, which would block forever.
            descriptor = open_regular_file(path, os.O_RDONLY)
        except FileNotFoundError:
            raise DownloadHTTPError("the firmware repository has no such file", 404) from None
        return self._chunks(FileIO(descriptor))

    @staticmethod
    def _chunks(stream: FileIO) -> Iterator[bytes]:
        with stream:
            while chunk := stream.read(_CHUNK_BYTES):
                yield chunk


@contextmanager
def _translate_errors() -> Iterator[None]:
    """Convert any repository error into FirmwareRefused."""
    try:
        yield
    except (RepositoryError, DownloadError, OSError, ValueError, RuntimeError) as error:
        # A loop of symbolic links is a RuntimeError.
        failure = Failure.EXPIRED if isinstance(error, ExpiredMetadataError) else Failure.NOT_VERIFIED
        raise failure.error(f"the firmware repository failed verification: {type(error).__name__}") from None


class _Client(Updater):
    """A TUF client that never moves files between directories.

    The default client writes root metadata in another directory and then moves it. Landlock ABI 1 (Linux 5.13
    to 5.18) denies such moves regardless of the rules.
    """

    def _persist_file(self, filename: str, data: bytes) -> None:
        write_atomically(Path(filename), data)

    def refresh_ignoring_expiry(self) -> None:
        """Like ``refresh``, but only the root must be unexpired. An older root may list revoked keys."""
        self._load_root()
        if self._trusted_set.root.is_expired():  # checked first, because a refresh caches what it verifies
            raise ExpiredMetadataError("the root metadata has expired")
        self.refresh_at_any_age()

    def refresh_at_any_age(self) -> None:
        """Like ``refresh``, but all metadata may have expired, including the root."""
        # python-tuf has no option for this. Its checks of signatures and versions are unaffected.
        self._trusted_set.reference_time = datetime.min.replace(tzinfo=UTC)
        self.refresh()


class FirmwareSource:
    """A partition's client for a firmware repository, whose TUF ``root`` metadata is pinned.

    The directory ``state`` caches verified metadata, which prevents rollback to older metadata.
    """

    def __init__(self, repository: Path, state: Path, root: bytes) -> None:
        self._repository = repository
        self._state = state
        self._root = root

    def refresh(self) -> None:
        """Download and verify the newest metadata, which :meth:`known` then returns.

        Raises:
            FirmwareRefused: The metadata does not verify or has expired.
        """
        with _translate_errors():
            self._updater().get_targetinfo(target_path(1))  # any target name loads the targets metadata

    def refresh_offline_copy(self) -> None:
        """Like :meth:`refresh`, but accept expired metadata. Partitions must not use this.

        It is for an officer's or auditor's copy of the repository, which cannot be renewed.
        """
        with _translate_errors():
            self._client().refresh_at_any_age()

    def fetch(self, version: int, *, allow_expired: bool = False) -> tuple[Published, bytes]:
        """Download an image and verify it against fresh metadata.

        With ``allow_expired``, only the root metadata must be unexpired.

        Raises:
            FirmwareRefused: The version does not exist, or the image or its metadata does not verify.
        """
        name = target_path(version)
        with _translate_errors():
            updater = self._updater(allow_expired=allow_expired)
            target = updater.get_targetinfo(name)
            if target is None:
                raise Failure.NOT_PUBLISHED.error(f"the firmware repository has no version {version}")
            published = images_of(Targets(targets={name: target}))[version]
            if target.length > IMAGE_BYTES_MAX:
                raise FirmwareRefused(
                    f"a firmware image must be at most {IMAGE_BYTES_MAX} bytes, got {target.length}"
                )
            with tempfile.NamedTemporaryFile(dir=self._state) as file:
                updater.download_target(target, file.name)
                return published, Path(file.name).read_bytes()

    def known(self) -> dict[int, Published]:
        """Return the firmware images that the cached, verified metadata lists, keyed by version number.

        The result is empty if no metadata has been downloaded yet.

        This list decides which firmware other partitions are trusted to run. The metadata's expiry time is
        ignored, so that an outage of the repository does not make those partitions untrusted.

        Raises:
            FirmwareRefused: The cached metadata is not readable.
        """
        path = self._state / "targets.json"
        if not path.exists():
            return {}
        try:
            targets = Metadata[Targets].from_bytes(json_files.read_content(path)).signed
        except (RepositoryError, OSError, ValueError) as error:
            raise FirmwareRefused(
                f"the cached firmware metadata is not readable: {type(error).__name__}"
            ) from None
        return images_of(targets)

    def _updater(self, *, allow_expired: bool = False) -> Updater:
        """Return a TUF updater that has just refreshed the repository's metadata."""
        updater = self._client()
        if allow_expired:
            updater.refresh_ignoring_expiry()
        else:
            updater.refresh()
        return updater

    def _client(self) -> _Client:
        self._state.mkdir(mode=0o700, parents=True, exist_ok=True)
        # python-tuf counts rotations from the pinned root, including those that it has cached.
        cached_roots = len(list(self._state.glob("root_history/*.root.json")))
        config = UpdaterConfig(
            max_root_rotations=cached_roots + _NEW_ROOTS_MAX,
            max_delegations=1,
            root_max_length=METADATA_BYTES_MAX,
            snapshot_max_length=METADATA_BYTES_MAX,
            targets_max_length=METADATA_BYTES_MAX,
        )
        base = self._repository.resolve().as_uri()
        return _Client(
            str(self._state),
            f"{base}/metadata/",
            str(self._state),
            f"{base}/targets/",
            fetcher=_Files(self._repository),
            config=config,
            bootstrap=self._root,
        )
