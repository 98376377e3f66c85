"""The directory of a node that was in use."""

from __future__ import annotations

from pathlib import Path

from hsm_pool.common.settings import Identity, NodeSettings, StoreMemberSettings

IDENTITY = Identity("c", "k", "ca")


def node(directory: Path, incarnation: int) -> NodeSettings:
    """Return the settings of a node with leftover files from its partition and etcd member."""
    for name in ("partition", "store"):
        (directory / name).mkdir(mode=0o700)
        (directory / name / "left-behind").write_text(name)
    (directory / "partition" / "incarnation").write_text(str(incarnation))
    return NodeSettings(
        pool_id="p",
        index=0,
        data_directory=str(directory),
        partition_settings_file="x",
        partition_lock_file=str(directory / "partition" / "lock"),
        incarnation_file=str(directory / "partition" / "incarnation"),
        log_directory=str(directory / "logs"),
        identity=IDENTITY,
        peer_node_endpoints=(),
        store_member=StoreMemberSettings(
            "etcd", "m", str(directory / "store"), "c", "p", "i", "t", IDENTITY, IDENTITY, 2**30
        ),
        firmware=None,
    )
