"""The newest commit of a database is found, whatever its page size."""

from __future__ import annotations

import pytest

from hsm_pool.node.etcd import bolt, member_data
from tests.support import bolt_files


@pytest.mark.parametrize("page_bytes", [1024 << shift for shift in range(8)])
def test_the_second_meta_page_is_found(tmp_path, page_bytes):
    items = [(b"a", b"1"), (b"b", b"2"), (b"c", b"")]
    (tmp_path / "db").write_bytes(bolt_files.database(items, 7, page_bytes))
    with (tmp_path / "db").open("rb") as file:
        database = bolt.Database(file)
        assert list(database.items(b"key")) == items
        assert member_data.applied_index(database) == 7
