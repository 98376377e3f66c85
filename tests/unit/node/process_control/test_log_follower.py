"""Following the logs of a pool."""

from __future__ import annotations

from contextlib import closing
from pathlib import Path

from hsm_pool.node.process_control.log_follower import LogFollower


def append(file: Path, text: str) -> None:
    with file.open("a") as stream:
        stream.write(text)


def test_each_new_line_is_read_once_across_rotation_and_truncation(tmp_path: Path) -> None:
    log = tmp_path / "nodes/1/logs/partition.log"
    log.parent.mkdir(parents=True)
    append(log, "an earlier run\n")
    with closing(LogFollower(tmp_path)) as follower:
        append(log, "first\nsec")
        assert list(follower.read()) == [("partition-1", "first")]
        append(log, "ond\n")
        log.rename(log.with_name("partition.1.log"))
        append(log, "after the restart\n")
        assert [line for _, line in follower.read()] == ["second", "after the restart"]
        log.write_text("new\n")
        assert [line for _, line in follower.read()] == ["new"]


def test_a_link_is_not_followed(tmp_path: Path) -> None:
    """A process that owns its log directory must not make root print another file."""
    with closing(LogFollower(tmp_path)) as follower:
        (tmp_path / "key").write_text("private\n")
        (tmp_path / "supervisor.log").symlink_to(tmp_path / "key")
        assert list(follower.read()) == []


def test_a_line_without_an_end_does_not_block_later_ones(tmp_path: Path) -> None:
    with closing(LogFollower(tmp_path)) as follower:
        append(tmp_path / "supervisor.log", "x" * 300_000 + "\nnext\n")
        assert [*follower.read(), *follower.read()][-1] == ("supervisor", "next")
