"""``mhsm up --accept-loss nodes/N/store``: lets a machine's etcd member vote with an outdated disk."""

from __future__ import annotations

from pathlib import Path

from hsm_pool.cli.common.exit_codes import fail
from hsm_pool.cli.common.terminal import echo
from hsm_pool.data_directory import node_settings, pool_files
from hsm_pool.node.etcd import member_log, store_disk
from hsm_pool.node.node_agent import partition_admission


def find_node(directory: Path, path: Path) -> int | None:
    """Return the node's index if ``path`` is the store of one machine of three. Exit if it has no log."""
    if not pool_files.is_pool(directory):
        return None
    indexes = pool_files.local_nodes(pool_files.pool_settings(directory))
    if len(indexes) != 1:
        return None
    store = pool_files.node_directory(directory, indexes[0]) / "store"
    if (directory / path).resolve() != store.resolve():
        return None
    if not member_log.exists(store):
        fail(
            f"--accept-loss: {store} has no log, so there is no data to continue with",
            "use another machine's outdated disk; if there is none, recover a backup\nmhsm help machines",
        )
    return indexes[0]


def accept(directory: Path, index: int) -> None:
    node = pool_files.node_directory(directory, index)
    admission = partition_admission.read(node_settings.agent(directory, index))
    store_disk.accept_loss(node, admission.number)
    echo(
        f"continuing with the outdated data in {node / 'store'}: once its etcd member forms a majority with "
        "another, all changes that neither disk has are lost, including revocations",
        err=True,
    )
