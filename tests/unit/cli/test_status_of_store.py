"""mhsm status shows the etcd version, and warns if it may lose data or is unsupported."""

from __future__ import annotations

from hsm_pool.cli.pool.status_command import store_lines


def test_each_running_etcd_version_is_listed_once_with_its_warning() -> None:
    versions = ["3.6.10", "3.4.23", "3.4.23", "3.5.4", None, ""]
    past, losing, supported = store_lines([{"store_version": version} for version in versions])
    assert "3.4.23 is no longer supported" in past
    assert "3.5.4 may lose data" in losing
    assert supported == "store: etcd 3.6.10"
