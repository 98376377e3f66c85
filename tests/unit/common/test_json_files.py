"""The reader of a pool's JSON files names a file that it rejects, and quotes none of its content."""

from __future__ import annotations

import json
from pathlib import Path

import pytest

from hsm_pool import limits
from hsm_pool.common.files import json_files
from tests.support.file_damage import UNREADABLE_WAYS, WAYS, damage


@pytest.mark.parametrize("links", ["any", "hard", "none"])
@pytest.mark.parametrize("way", sorted({*WAYS, *UNREADABLE_WAYS} - {"missing"}))
def test_a_damaged_file_is_named(tmp_path: Path, way: str, links: json_files.Links) -> None:
    file = tmp_path / "settings.json"
    file.write_text(json.dumps({"password": "hunter2", "padding": "x" * 100}))
    damage(file, way)
    with pytest.raises(json_files.DamagedFile) as raised:
        json_files.read(file, links=links)
    assert str(raised.value).startswith(f"{file} is damaged: ")
    assert "hunter2" not in str(raised.value)


@pytest.mark.parametrize(("opening", "closing"), [("[", "]"), ('{"a":', "}")])
def test_the_depth_limit_is_exact_and_admits_every_template(opening: str, closing: str) -> None:
    assert json_files.DEPTH_MAX > limits.TEMPLATE_JSON_DEPTH_MAX + 10
    deepest = opening * json_files.DEPTH_MAX + "1" + closing * json_files.DEPTH_MAX
    assert json_files.parse(deepest) == json.loads(deepest)
    with pytest.raises(ValueError, match="nested"):
        json_files.parse(opening + deepest + closing)


@pytest.mark.parametrize(
    ("links", "accepted"), [("any", {"hard", "soft"}), ("hard", {"hard"}), ("none", set())]
)
def test_only_the_allowed_links_are_read(tmp_path: Path, links: json_files.Links, accepted: set[str]) -> None:
    (tmp_path / "file").write_text("1")
    (tmp_path / "hard").hardlink_to(tmp_path / "file")
    (tmp_path / "soft").symlink_to("file")
    for name in ("hard", "soft"):
        if name in accepted:
            assert json_files.read(tmp_path / name, links=links) == 1
        else:
            with pytest.raises(OSError, match=name):
                json_files.read(tmp_path / name, links=links)
