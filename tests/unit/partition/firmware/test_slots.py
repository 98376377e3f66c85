"""G5: which image a node starts, and when it falls back to the previous one."""

from __future__ import annotations

from dataclasses import fields
from pathlib import Path

import pytest

from hsm_pool.errors import FirmwareRefused
from hsm_pool.partition.firmware.failures import Failure
from hsm_pool.partition.firmware.image import SECURITY_VERSION, Manifest, build
from hsm_pool.partition.firmware.measurement import PACKAGES, measure
from hsm_pool.partition.firmware.running import running
from hsm_pool.partition.firmware.slots import INSTALLED, STARTS_MAX, Active, Slots

PACKAGE = running().measurement


@pytest.fixture
def sources(tmp_path: Path) -> dict[str, Path]:
    roots = {package: tmp_path / "sources" / package for package in PACKAGES}
    for root in roots.values():
        root.mkdir(parents=True)
        (root / "__init__.py").write_text("")
    return roots


@pytest.fixture
def slots(tmp_path: Path, sources: dict[str, Path]) -> Slots:
    """A node with versions 1 and 2 staged."""
    slots = Slots(tmp_path / "firmware")
    for version in (1, 2):
        stage(slots, sources, version)
    return slots


def stage(slots: Slots, sources: dict[str, Path], version: int) -> None:
    manifest = Manifest(version, 1)
    slots.stage(build(sources, manifest), manifest, measure(sources, manifest.serialise()))


def test_a_new_node_runs_the_installed_distribution(tmp_path: Path) -> None:
    slots = Slots(tmp_path / "firmware")
    assert slots.starting() is None
    assert slots.active().version == INSTALLED
    with pytest.raises(FirmwareRefused, match="not staged"):
        slots.activate(1, PACKAGE)


def test_activated_image_is_started_and_stays_once_confirmed(slots: Slots) -> None:
    slots.activate(1, PACKAGE)
    assert slots.starting() == slots.path(1)
    slots.confirm(1)
    for _ in range(3 * STARTS_MAX):
        assert slots.starting() == slots.path(1)
    slots.activate(2, PACKAGE)
    slots.activate(2, PACKAGE)
    assert (slots.active().version, slots.active().previous) == (2, 1)
    assert slots.active().previous_measurement == PACKAGE.hex()


def test_image_that_fails_to_start_falls_back_to_the_previous_one(slots: Slots) -> None:
    slots.activate(1, PACKAGE)
    slots.starting()
    slots.confirm(1)
    slots.activate(2, PACKAGE)
    for _ in range(STARTS_MAX):
        assert slots.starting() == slots.path(2)
    assert slots.starting() == slots.path(1)
    assert (slots.active().version, slots.active().failed, slots.active().confirmed) == (1, 2, True)
    assert slots.starting() == slots.path(1)
    slots.activate(2, PACKAGE)
    assert slots.starting() == slots.path(2), "it may be tried again on command"
    assert slots.active().failed == INSTALLED


def test_image_that_never_served_is_not_a_fallback(slots: Slots, sources: dict[str, Path]) -> None:
    """G5: after two activations without a start in between, the fallback is the image that served last."""
    stage(slots, sources, 3)
    slots.activate(1, PACKAGE)
    slots.starting()
    slots.confirm(1)
    slots.activate(2, b"of 1")
    slots.activate(3, b"of 1")
    assert (slots.active().version, slots.active().previous, slots.active().confirmed) == (3, 1, False)
    assert slots.active().previous_measurement == b"of 1".hex()
    for _ in range(STARTS_MAX):
        assert slots.starting() == slots.path(3)
    assert slots.starting() == slots.path(1)
    slots.activate(2, b"of 1")
    slots.starting()
    slots.activate(1, b"of 2")
    assert (slots.active().version, slots.active().confirmed) == (1, True), "1 has served"


def test_only_the_active_image_can_be_confirmed(slots: Slots) -> None:
    """G5: the old image, which is still running, cannot confirm one that was activated meanwhile."""
    slots.activate(1, PACKAGE)
    slots.activate(2, PACKAGE)
    slots.confirm(1)
    assert not slots.active().confirmed
    slots.confirm(2)
    assert slots.active().confirmed


def test_no_fallback_to_a_previous_image_below_the_floor(slots: Slots, sources: dict[str, Path]) -> None:
    """G5: it would refuse to start, and the node would have nothing to run."""
    manifest = Manifest(3, 2)
    slots.stage(build(sources, manifest), manifest, measure(sources, manifest.serialise()))
    slots.activate(1, PACKAGE)
    slots.confirm(1)
    slots.activate(3, PACKAGE)
    slots.raise_floor(2)
    images = slots.path(3).parent  # type: ignore[union-attr]
    images.rename(images.with_name("hidden"))  # the agent does not read them
    for _ in range(2 * STARTS_MAX):
        assert slots.starting() == slots.path(3)
    assert not slots.active().confirmed


def test_partially_written_floor_is_completed_on_retry(slots: Slots, monkeypatch: pytest.MonkeyPatch) -> None:
    """G5 regression: after a kill between the two writes, the node fell back to an unstartable image."""
    slots.activate(1, PACKAGE)
    slots.confirm(1)
    slots.activate(2, PACKAGE)
    written: list[Path] = []
    replace_file = slots._replace

    def killed_behind_the_first(file: Path, content: bytes) -> None:
        if written:
            raise InterruptedError
        written.append(file)
        replace_file(file, content)

    with monkeypatch.context() as killed, pytest.raises(InterruptedError):
        killed.setattr(slots, "_replace", killed_behind_the_first)
        slots.raise_floor(2)
    slots.raise_floor(2)
    assert (slots.floor(), slots.active().previous) == (2, 2)


def test_no_fallback_to_an_installed_distribution_below_the_floor(slots: Slots) -> None:
    """G5: the agent is part of the installed distribution and knows its security version."""
    for floor, started in ((SECURITY_VERSION, None), (SECURITY_VERSION + 1, slots.path(1))):
        slots.activate(1, PACKAGE)
        slots.raise_floor(floor)
        for _ in range(STARTS_MAX):
            slots.starting()
        assert slots.starting() == started


def test_a_new_partition_proves_its_image_again(slots: Slots) -> None:
    """The node's image may be the reason why the old partition died."""
    slots.mark_unconfirmed()
    assert slots.active().confirmed, "there is nothing but what is installed"
    slots.activate(1, PACKAGE)
    slots.confirm(1)
    slots.mark_unconfirmed()
    for _ in range(STARTS_MAX):
        assert slots.starting() == slots.path(1)
    assert slots.starting() is None
    slots.mark_unconfirmed()
    assert slots.active().confirmed


def test_a_start_that_neither_serves_nor_waits_hangs(slots: Slots) -> None:
    assert not slots.hangs()
    slots.activate(1, PACKAGE)
    slots.starting()
    assert slots.hangs()
    slots.note_waiting()
    slots.note_waiting()
    assert not slots.hangs()
    slots.starting()
    assert slots.hangs(), "each start reports it again"
    slots.confirm(1)
    assert not slots.hangs()


def test_staging_is_repeatable_and_checks_what_was_unpacked(slots: Slots, sources: dict[str, Path]) -> None:
    """G5: an image must match its metadata, even when it is staged again."""
    stage(slots, sources, 1)
    manifest = Manifest(3, 1)
    content = build(sources, manifest)
    for wrong in ((Manifest(3, 2), measure(sources, manifest.serialise())), (manifest, bytes(48))):
        with pytest.raises(FirmwareRefused, match="does not match its metadata"):
            slots.stage(content, *wrong)
        assert not slots.staged(3)
    path = slots.path(1)
    assert path is not None
    (path / "hsm_pool" / "__init__.py").write_text("changed = True\n")
    stage(slots, sources, 1)
    assert (path / "hsm_pool" / "__init__.py").read_text() == ""


@pytest.mark.parametrize(
    "content",
    ["{", '{"previous_measurement": "6cdq"}', *(f'{{"{field.name}": 1.5}}' for field in fields(Active))],
)
def test_unreadable_state_file_is_an_error(slots: Slots, tmp_path: Path, content: str) -> None:
    (tmp_path / "firmware" / "active.json").write_text(content)
    with pytest.raises(FirmwareRefused, match="malformed"):
        slots.starting()


def test_no_fallback_to_changed_installed_code_until_it_is_accepted(slots: Slots) -> None:
    slots.activate(1, b"before the edit")
    slots.give_up(Failure.SELF_TEST)
    assert (slots.starting(), slots.failure()) == (slots.path(1), Failure.CHANGED)
    slots.record_installed(PACKAGE)
    assert slots.starting() is None
    assert slots.failure() is not Failure.CHANGED


def test_a_return_to_changed_installed_code_keeps_the_working_image(slots: Slots) -> None:
    slots.record_installed(b"before the edit")
    slots.activate(1, b"before the edit")
    slots.confirm(1)
    slots.revert(INSTALLED)
    assert (slots.starting(), slots.failure()) == (slots.path(1), Failure.CHANGED)
