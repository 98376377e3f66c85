"""The encrypted document store."""

from __future__ import annotations

import sqlite3
from contextlib import closing

import pytest

from hsm_pool import limits
from hsm_pool.cloud.documents import DocumentStore
from hsm_pool.cloud.messages import ApiError


@pytest.fixture
def store(tmp_path):
    with closing(DocumentStore(tmp_path / "documents.db", bytes(32))) as store:
        for key in ("/a", "/a/b", "/a-b", "/a0", "/ab"):
            store.put(key, "Kind", {"key": key}, [f"alias{key}"])
        yield store


def test_a_subtree_has_whole_segments_and_takes_its_aliases_with_it(store):
    assert store.below("/a") == store.below("/a", "KIND") == store.find("alias/a/b") == [{"key": "/a/b"}]
    store.delete("/a")
    assert [found["key"] for found in store.below("")] == ["/a-b", "/a0", "/ab"]
    store.put("/a/b", "kind", {})
    assert store.find("alias/a/b") == []


def test_a_failed_transaction_changes_nothing(store, monkeypatch):
    monkeypatch.setattr(limits, "CLOUD_DOCUMENTS_MAX", 5)

    def change():
        with store.transaction():
            store.put("/a", "kind", {"changed": True})
            store.put("/sixth", "kind", {})

    with pytest.raises(ApiError, match="At most 5"):
        change()
    store.close()
    assert (store.get("/a"), store.get("/sixth")) == ({"key": "/a"}, None)


@pytest.mark.parametrize(
    ("change", "message"),
    [
        ("UPDATE documents SET body = (SELECT body FROM documents WHERE key = '/ab')", "damaged"),
        ("UPDATE documents SET body = x''", "damaged"),
        ("PRAGMA user_version = 2", "newer"),
        ("DROP TABLE documents", "cannot be used"),
    ],
)
def test_a_damaged_or_newer_database_is_not_treated_as_empty(store, tmp_path, change, message):
    store.close()
    with closing(sqlite3.connect(tmp_path / "documents.db", isolation_level=None)) as database:
        database.execute(change)
    with pytest.raises(ApiError, match=message):
        store.get("/a")
