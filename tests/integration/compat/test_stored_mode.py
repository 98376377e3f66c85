"""mhsm up stores strict mode, and changes it only when asked to."""

from __future__ import annotations

import json
from pathlib import Path

from hsm_pool.cli.pool.up.pool_settings import new_pool
from hsm_pool.cli.pool.up.up_options import PoolOptions
from hsm_pool.data_directory import node_settings
from hsm_pool.node.provisioning import layout, stored_options


def test_options_change_the_mode_of_a_stored_pool(tmp_path: Path) -> None:
    directory = tmp_path / "pool"
    layout.provision(directory, layout.NewPool(attended=False, recoverable_days=90, etcd_binary="etcd"))

    def up(**given: object) -> list[object]:
        wanted = new_pool(PoolOptions(**given), find_etcd=False)
        node_settings.write(stored_options.changed_files(directory, wanted, set(given)))
        stored = json.loads((directory / "nodes/2/partition.json").read_text())
        return [stored["strict"], *stored["strict_except"]]

    assert up(strict_except=("throttling",)) == [True, "throttling"]
    assert up(audit_failure="continue") == [True, "throttling"]
    assert up(strict=True) == [True]
    assert up(strict=False) == [False]
