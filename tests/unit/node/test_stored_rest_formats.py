"""The stored choice of ``mhsm up --rest-formats``."""

from __future__ import annotations

from hsm_pool.node.provisioning import stored_rest_formats


def pool_in(directory):
    for index in range(3):
        (directory / f"nodes/{index}/pki").mkdir(parents=True)
    return directory


def test_a_hosted_pool_follows_the_first_pool(tmp_path):
    first, hosted = pool_in(tmp_path / "first"), pool_in(tmp_path / "hosted")
    stored_rest_formats.store(hosted, "azure")
    stored_rest_formats.inherit(first, hosted)
    assert stored_rest_formats.load(hosted) == "1.1"
    stored_rest_formats.store(first, "azure")
    stored_rest_formats.inherit(first, hosted)
    assert stored_rest_formats.load(hosted) == "azure"


def test_an_interrupted_change_counts_as_no_choice(tmp_path):
    stored_rest_formats.store(pool_in(tmp_path), "1.1")
    (tmp_path / "nodes/0/pki/rest-formats").write_text("azure")
    assert stored_rest_formats.load(tmp_path) is None
