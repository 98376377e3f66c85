"""The notice at the first start of a pool from a release before 2.0."""

import pytest

from hsm_pool.data_directory import auto_heal, changed_defaults, pool_files


@pytest.mark.parametrize("version", [None, "1.0.0", "1.9.0", "2.0.0", "10.1.0"])
@pytest.mark.parametrize("choice", [None, auto_heal.FILE, auto_heal.EARLIER_FILE])
def test_an_earlier_pool_is_told_once_and_only_of_what_its_owner_did_not_choose(tmp_path, version, choice):
    for directory in ("fabric", "nodes/0/audit"):
        (tmp_path / directory).mkdir(parents=True)
    assert changed_defaults.notice(tmp_path) == [], "it has never run"
    (tmp_path / "nodes/0/audit/log").touch()
    if version:
        (tmp_path / pool_files.LAST_VERSION).write_text(version)
    if choice:
        (tmp_path / choice).touch()
    is_earlier = version in {None, "1.0.0", "1.9.0"}
    text = " ".join(changed_defaults.notice(tmp_path))
    assert (bool(text), "--no-auto-heal" in text) == (is_earlier, is_earlier and not choice)
    assert auto_heal.is_enabled(tmp_path) == (choice != auto_heal.FILE)
    pool_files.record_version(tmp_path)
    assert changed_defaults.notice(tmp_path) == []
