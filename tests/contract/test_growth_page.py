"""docs/concepts/growth.md promises no more key versions than fit into the store's cap."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import pytest

from hsm_pool import limits
from hsm_pool.partition.core.model import stored_bytes
from tests.support.in_process.pool import InProcessPool
from tests.support.running_pool import ROOT


@pytest.mark.parametrize(
    ("kind", "fields"),
    [
        ("AES-256", {"key_type": "oct", "size_bits": 256}),
        ("EC P-256", {"key_type": "EC", "curve": "P-256"}),
        ("RSA 2048", {"key_type": "RSA", "size_bits": 2048}),
        pytest.param("RSA 4096", {"key_type": "RSA", "size_bits": 4096}, marks=pytest.mark.full),
    ],
)
def test_documented_version_capacity_matches_real_record_sizes(
    api_pool: InProcessPool, kind: str, fields: dict[str, Any]
) -> None:
    """The sizes are those of real records, counted as pool_limits.check_bytes counts them."""
    name = kind.replace(" ", "-")
    with api_pool.client() as client:
        client.create_key(name, **fields)
    records = api_pool.records()
    key = records["key", name]
    version_bytes = stored_bytes(records["version", name, key.version_ids[0]])

    def key_bytes(versions: int) -> int:
        return stored_bytes(replace(key, version_ids=key.version_ids * versions)) + versions * version_bytes

    most = limits.VERSIONS_PER_KEY_MAX
    versions = max(
        count for count in range(1, most + 1) if limits.KEYS_MAX * key_bytes(count) <= limits.KEYS_BYTES_MAX
    )
    keys = limits.KEYS_BYTES_MAX // key_bytes(most)
    assert (
        f"| {kind} | {version_bytes:,} | {versions} | {keys:,} |"
        in (ROOT / "docs/concepts/growth.md").read_text().splitlines()
    )
