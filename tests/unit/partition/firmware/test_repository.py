"""G5: a partition accepts an image only if the publisher's keys vouch for it."""

from __future__ import annotations

import json
import os
import shutil
import tempfile
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any

import pytest
from tuf.api.metadata import Metadata

from hsm_pool.errors import FirmwareRefused
from hsm_pool.partition.firmware.bounded_reads import BoundedReads
from hsm_pool.partition.firmware.image import Manifest
from hsm_pool.partition.firmware.update import FirmwareSource
from hsm_pool.tools import firmware_repository as repository_module
from hsm_pool.tools.firmware_repository import Published, Repository, generate_keys, load_key
from tests.unit.partition.firmware.publisher import Publisher


@pytest.fixture
def publisher(tmp_path: Path) -> Publisher:
    return Publisher(tmp_path)


def test_a_published_image_is_fetched(publisher: Publisher) -> None:
    """It stays known without the repository, and later images are found."""
    assert publisher.source.known() == {}
    first = publisher.publish(1, b"first image")
    assert publisher.source.fetch(1) == (first, b"first image")
    second = publisher.publish(2, b"second image", 4)
    assert publisher.source.fetch(2) == (second, b"second image")
    assert publisher.source.fetch(1) == (first, b"first image")
    shutil.rmtree(publisher.directory)
    assert publisher.source.known() == {1: first, 2: second}
    with pytest.raises(FirmwareRefused):
        publisher.source.fetch(1)


def test_a_version_that_is_not_published_is_refused(publisher: Publisher) -> None:
    publisher.publish(2, b"image")
    for version in (1, 3):
        with pytest.raises(FirmwareRefused, match="no version"):
            publisher.source.fetch(version)


def longer(publisher: Publisher) -> None:
    publisher.target(2).write_bytes(publisher.target(2).read_bytes() + b"x")


def shorter(publisher: Publisher) -> None:
    publisher.target(2).write_bytes(publisher.target(2).read_bytes()[:-1])


def swapped(publisher: Publisher) -> None:
    publisher.target(2).write_bytes(b"X" + publisher.target(2).read_bytes()[1:])


def missing(publisher: Publisher) -> None:
    publisher.target(2).unlink()


def metadata(publisher: Publisher, name: str) -> Path:
    return publisher.directory / "metadata" / name


def with_one_signature(publisher: Publisher) -> None:
    """The threshold is two."""
    path = metadata(publisher, "3.targets.json")
    content = json.loads(path.read_bytes())
    content["signatures"] = content["signatures"][:1]
    path.write_text(json.dumps(content))


def signed_twice_by_one_key(publisher: Publisher) -> None:
    path = metadata(publisher, "3.targets.json")
    signed = Metadata.from_file(str(path))
    signed.signatures.clear()
    signed.sign(load_key(publisher.keys / "offline-1.key"))
    content = json.loads(signed.to_bytes())
    content["signatures"] *= 2
    path.write_text(json.dumps(content))


def changed_metadata(publisher: Publisher) -> None:
    path = metadata(publisher, "3.targets.json")
    path.write_bytes(path.read_bytes().replace(b'"security_version":1', b'"security_version":9'))


def signed_by_strangers(publisher: Publisher) -> None:
    other = publisher.keys.parent / "other"
    other.mkdir()
    generate_keys(other)
    path = metadata(publisher, "3.targets.json")
    signed = Metadata.from_file(str(path))
    signed.signatures.clear()
    for name in ("offline-1.key", "offline-2.key"):
        signed.sign(load_key(other / name), append=True)
    path.write_bytes(signed.to_bytes())


def another_repository(publisher: Publisher) -> None:
    other = publisher.directory.parent / "elsewhere"
    other.mkdir()
    strange = Publisher(other)
    strange.publish(1, b"first image")
    strange.publish(2, b"second image")
    shutil.rmtree(publisher.directory)
    strange.directory.rename(publisher.directory)


def junk(publisher: Publisher) -> None:
    metadata(publisher, "timestamp.json").write_bytes(b"{")


def huge(publisher: Publisher) -> None:
    metadata(publisher, "timestamp.json").write_bytes(b" " * 1024 * 1024)


def deep(publisher: Publisher) -> None:
    metadata(publisher, "timestamp.json").write_bytes(b'{"a":' * 100_000)


def a_directory(publisher: Publisher) -> None:
    metadata(publisher, "timestamp.json").unlink()
    metadata(publisher, "timestamp.json").mkdir()


def a_loop(publisher: Publisher) -> None:
    metadata(publisher, "timestamp.json").unlink()
    metadata(publisher, "timestamp.json").symlink_to("timestamp.json")


def a_way_out(publisher: Publisher) -> None:
    """Replace the file with a symlink to the same file outside the repository."""
    path = metadata(publisher, "timestamp.json")
    path.rename(publisher.keys / "timestamp.json")
    path.symlink_to(publisher.keys / "timestamp.json")


def a_device(publisher: Publisher) -> None:
    metadata(publisher, "timestamp.json").unlink()
    metadata(publisher, "timestamp.json").symlink_to("/dev/zero")


ATTACKS: list[Callable[[Any], None]] = [
    longer,
    shorter,
    swapped,
    missing,
    with_one_signature,
    signed_twice_by_one_key,
    changed_metadata,
    signed_by_strangers,
    another_repository,
    junk,
    huge,
    deep,
    a_directory,
    a_loop,
    a_device,
    a_way_out,
]


@pytest.mark.exhaustive
@pytest.mark.parametrize("attack", ATTACKS, ids=lambda attack: attack.__name__)
def test_a_repository_that_was_attacked_is_refused(
    publisher: Publisher, attack: Callable[[Publisher], None]
) -> None:
    """G5: the error is typed, and previously known images stay known."""
    publisher.publish(1, b"first image")
    publisher.source.fetch(1)
    publisher.publish(2, b"second image")
    before = publisher.source.known()
    attack(publisher)
    with pytest.raises(FirmwareRefused):
        publisher.source.fetch(2)
    assert publisher.source.known().keys() >= before.keys()


@pytest.mark.parametrize("name", ["metadata/timestamp.json", "targets"])
def test_a_pipe_in_the_place_of_a_file_is_refused(publisher: Publisher, name: str) -> None:
    """G5: control of the repository is not enough to make a partition hang and reject commands."""
    publisher.publish(1, b"first image")
    path = publisher.directory / name if name != "targets" else publisher.target(1)
    good = path.read_bytes()
    path.unlink()
    os.mkfifo(path)
    with pytest.raises(FirmwareRefused, match="failed verification: DownloadError"):
        BoundedReads().run(lambda: publisher.source.fetch(1), 20, 0)
    path.unlink()
    path.write_bytes(good)
    assert publisher.source.fetch(1)[1] == b"first image"


def test_a_repository_that_was_rolled_back_is_refused(publisher: Publisher, tmp_path: Path) -> None:
    """G5: metadata older than what was already seen is rejected."""
    publisher.publish(1, b"first image")
    shutil.copytree(publisher.directory, tmp_path / "old")
    publisher.publish(2, b"second image")
    publisher.source.fetch(2)
    shutil.rmtree(publisher.directory)
    shutil.copytree(tmp_path / "old", publisher.directory)
    for version in (1, 2):
        with pytest.raises(FirmwareRefused):
            publisher.source.fetch(version)


def test_a_frozen_repository_is_refused_until_it_is_renewed(publisher: Publisher) -> None:
    """G5: a freeze attack is detected when the timestamp expires."""
    image = publisher.publish(1, b"first image")
    frozen = Metadata.from_file(str(metadata(publisher, "timestamp.json")))
    frozen.signed.version += 1
    frozen.signed.expires = datetime.now(UTC).replace(microsecond=0) - timedelta(seconds=1)
    frozen.signatures.clear()
    frozen.sign(load_key(publisher.keys / "timestamp.key"))
    metadata(publisher, "timestamp.json").write_bytes(frozen.to_bytes())
    with pytest.raises(FirmwareRefused, match="ExpiredMetadataError"):
        publisher.source.fetch(1)
    assert publisher.repository.renew(publisher.keys / "timestamp.key", None, []) == ["timestamp"]
    assert publisher.source.fetch(1)[0] == image


def test_repository_with_expired_metadata_can_be_renewed(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """G5: a pool can be updated after its root metadata expires, on both old and new nodes."""
    with monkeypatch.context() as a_year_ago:
        a_year_ago.setattr(repository_module, "_now", lambda: datetime.now(UTC) - timedelta(days=366))
        publisher = Publisher(tmp_path)
        image = publisher.publish(1, b"image")
    keys, repository = publisher.keys, publisher.repository
    old = publisher.source
    offline = [keys / "offline-2.key", keys / "offline-3.key"]
    online = (keys / "timestamp.key", keys / "snapshot.key")
    with pytest.raises(FirmwareRefused, match="Expired"):
        old.fetch(1)
    assert repository.renew(*online, []) == ["timestamp", "snapshot"]
    with pytest.raises(FirmwareRefused, match="Expired"):
        old.fetch(1)
    repository.renew_root(offline)
    with pytest.raises(FirmwareRefused, match="Expired"):
        old.fetch(1)
    assert repository.renew(*online, offline) == ["timestamp", "snapshot", "targets"]
    for source in (old, FirmwareSource(publisher.directory, tmp_path / "new", publisher.root)):
        assert source.fetch(1) == (image, b"image")
    assert min(repository.expirations().values()) > datetime.now(UTC)
    assert repository.renew(*online, offline) == ["timestamp"], "nothing else ends soon"
    repository.renew_root(offline)
    publisher.publish(2, b"second image")
    assert old.fetch(2)[1] == b"second image"


def test_invalid_publications_are_rejected(publisher: Publisher) -> None:
    """G8: versions must rise and two valid keys must sign. A rejection leaves the repository unchanged."""
    publisher.publish(5, b"image")
    keys = publisher.keys
    online = (keys / "snapshot.key", keys / "timestamp.key")
    two = [keys / "offline-1.key", keys / "offline-2.key"]

    def published(version: int) -> Published:
        return Published(Manifest(version, 1), bytes(48), 5)

    stamp = metadata(publisher, "timestamp.json").read_bytes()
    for arguments in (
        (published(5), two, *online),
        (published(4), two, *online),
        (published(6), two[:1], *online),
        (published(6), [two[0], two[0]], *online),
        (published(6), [two[0], online[0]], *online),
    ):
        with pytest.raises(FirmwareRefused):
            publisher.repository.publish(b"other", *arguments)
    assert metadata(publisher, "timestamp.json").read_bytes() == stamp
    assert publisher.repository.images().keys() == {5}
    with pytest.raises(FirmwareRefused):
        publisher.repository.renew(keys / "snapshot.key", None, [])
    with pytest.raises(FirmwareRefused):
        publisher.repository.renew_root([keys / "offline-1.key", keys / "snapshot.key"])
    with pytest.raises(FirmwareRefused):
        publisher.repository.renew_root([keys / "offline-1.key"])
    publisher.publish(6, b"image 6", 2)
    with pytest.raises(FirmwareRefused, match="security version 2 is already published"):
        publisher.publish(7, b"image 7", 1)
    assert publisher.repository.images().keys() == {5, 6}
    assert publisher.source.fetch(6)[1] == b"image 6"


def test_nothing_is_overwritten(publisher: Publisher) -> None:
    """G8."""
    with pytest.raises(FileExistsError):
        generate_keys(publisher.keys)
    with pytest.raises(FileExistsError):
        Repository.create(publisher.directory, publisher.keys)


def test_interrupted_publication_can_be_retried(
    publisher: Publisher, monkeypatch: pytest.MonkeyPatch
) -> None:
    """G8: until the timestamp is replaced nothing is visible, and the same command completes it."""
    publisher.publish(1, b"first image")
    written = repository_module.write_new_file
    left = 0

    def dying(path: Path, content: bytes, mode: int = 0o600) -> None:
        nonlocal left
        if left == 0:
            raise KeyboardInterrupt
        left -= 1
        written(path, content, mode)

    for steps in range(4):
        left = steps
        monkeypatch.setattr(repository_module, "write_new_file", dying)
        version = 2 + steps
        with pytest.raises(KeyboardInterrupt):
            publisher.publish(version, f"image {version}".encode())
        monkeypatch.setattr(repository_module, "write_new_file", written)
        assert version not in seen(publisher)
        publisher.publish(version, f"image {version}".encode())
        assert publisher.source.fetch(version)[1] == f"image {version}".encode()


def seen(publisher: Publisher) -> set[int]:
    """Return the versions that a partition sees now."""
    found = set()
    for version in range(1, 7):
        try:
            publisher.source.fetch(version)
        except FirmwareRefused:
            continue
        found.add(version)
    return found


def test_a_download_does_not_change_the_temporary_directory_of_the_process(tmp_path: Path) -> None:
    publisher, before = Publisher(tmp_path), tempfile.gettempdir()
    publisher.publish(1, b"an image")
    FirmwareSource(publisher.directory, publisher.state, publisher.root).fetch(1)
    assert tempfile.gettempdir() == before


def test_metadata_is_never_moved_between_directories(
    publisher: Publisher, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Landlock ABI 1 denies such moves. They return if python-tuf renames its private ``_persist_file``."""
    publisher.publish(1, b"an image")
    moves = set()
    replace = os.replace

    def record(source: str, target: str, **options: Any) -> None:
        moves.add((Path(source).parent.name, Path(target).parent.name))
        replace(source, target, **options)

    monkeypatch.setattr(os, "replace", record)
    publisher.source.refresh()
    assert ("root_history", "root_history") in moves
    assert all(source == target for source, target in moves)


def test_any_number_of_root_renewals_is_followed(
    publisher: Publisher, monkeypatch: pytest.MonkeyPatch
) -> None:
    def renew_and_refresh(count: int) -> int:
        for _ in range(count):
            publisher.repository.renew_root(list(publisher.keys.glob("offline-*")))
        publisher.source.refresh()
        return Metadata.from_file(str(publisher.state / "root.json")).signed.version

    assert renew_and_refresh(33) == 34
    monkeypatch.setattr("hsm_pool.partition.firmware.update._NEW_ROOTS_MAX", 2)
    assert renew_and_refresh(2) == 36


@pytest.mark.parametrize(
    ("field", "value"),
    [
        ("version", 2),
        ("version", "1"),
        ("security_version", "1"),
        ("security_version", None),
        ("product_id", True),
        ("measurement", "00"),
    ],
)
def test_signed_metadata_with_an_invalid_field_is_rejected(publisher, monkeypatch, field, value):
    sign_and_write = Repository._publish

    def publish_altered(repository, targets, *keys):
        targets.targets["firmware-1.zip"].unrecognized_fields["custom"][field] = value
        sign_and_write(repository, targets, *keys)

    monkeypatch.setattr(Repository, "_publish", publish_altered)
    publisher.publish(1, b"image")
    publisher.source.refresh()  # the signatures are valid
    with pytest.raises(FirmwareRefused, match="malformed"):
        publisher.source.fetch(1)


def test_oversized_metadata_is_rejected_despite_a_valid_signature(publisher):
    path = metadata(publisher, "timestamp.json")
    path.write_bytes(path.read_bytes() + b" ")
    publisher.source.refresh()
    path.write_bytes(path.read_bytes().ljust(1024 * 1024))
    with pytest.raises(FirmwareRefused):
        publisher.source.refresh()


def test_an_oversized_image_is_not_downloaded(publisher, monkeypatch):
    monkeypatch.setattr("hsm_pool.partition.firmware.update.IMAGE_BYTES_MAX", 5)
    publisher.publish(1, bytes(5))
    publisher.publish(2, bytes(6))
    publisher.source.fetch(1)
    with pytest.raises(FirmwareRefused):
        publisher.source.fetch(2)
