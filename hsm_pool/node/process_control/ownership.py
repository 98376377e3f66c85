"""Sets directory ownership when the partition, etcd member and node agent run as different users.

The agent's group may enter the partition's and the etcd member's directories, but may not list them. This
lets the agent read the partition's start counter and lock file. All other files in those directories are
accessible only to their owner, so the agent reads the member's write-ahead log as the member's user.
"""

from __future__ import annotations

import os
from dataclasses import dataclass
from pathlib import Path

from hsm_pool.common.files.regular_files import set_directory_owner, set_file_owner
from hsm_pool.node.process_control.processes import RunAs

CAPABILITIES = ("chown", "kill", "setgid", "setuid")
"""The capabilities that an agent needs to start and stop its children and to give them new directories."""

_GROUP_SEARCHABLE = 0o2710
"""A directory mode that the group can search, with setgid so that new files inherit the group."""


@dataclass(frozen=True, slots=True)
class NodeUsers:
    """The user ids of a node's processes. Each group id equals its user id."""

    node_agent: int
    partition: int
    store_member: int

    @property
    def partition_runs_as(self) -> RunAs:
        return RunAs(self.partition)

    @property
    def member_runs_as(self) -> RunAs:
        return RunAs(self.store_member)


def claim_directory(directory: Path, users: NodeUsers) -> None:
    """Make the node agent the owner of a child process's directory, and remove all other users' access.

    Raises:
        OSError: The path is a symlink; it is not followed.
    """
    set_directory_owner(directory, 0o700, (users.node_agent, users.node_agent))


def claim_tree(directory: Path, users: NodeUsers) -> None:
    """Make the node agent the owner of a child process's directory tree, so that it can delete the tree.

    Ownership is changed from the top down. Once the agent owns a directory, the child process can no longer
    replace an entry in it with a symlink.
    """
    claim_directory(directory, users)
    for path in directory.iterdir():
        if path.is_dir() and not path.is_symlink():
            claim_tree(path, users)


def assign_partition_directory(directory: Path, users: NodeUsers) -> None:
    """Make the partition the owner of its directory and of the files that the agent wrote there."""
    for name in ("incarnation", "lock"):
        file = directory / name
        if file.exists():
            set_file_owner(file, 0o640, users.partition, users.node_agent)
    assign_directory(directory, users.partition, users)


def assign_store_directory(directory: Path, users: NodeUsers) -> None:
    """Make the etcd member's user the owner of its directory. Call this before each start of the member.

    Raises:
        OSError: The member has replaced its directory with a symlink.
    """
    claim_directory(directory, users)
    member = directory / "member"
    member.mkdir(exist_ok=True)  # if etcd created it, the agent could not enter it
    assign_directory(member, users.store_member, users)
    assign_directory(directory, users.store_member, users)


def create_if_missing(directory: Path, mode: int, user: int | None) -> bool:
    """Create a child process's directory if it is missing, and return whether it was created.

    It can be missing after a disk loss. ``directory`` must be in the node's directory, where only the agent
    creates entries. ``user`` is None for the current user. The group is the node agent's.
    """
    if directory.exists():
        return False
    directory.mkdir(mode=0o700)
    directory.chmod(mode)
    if user is not None:
        os.chown(directory, user, os.getgid())
    return True


def assign_directory(directory: Path, user: int, users: NodeUsers) -> None:
    agent = users.node_agent
    set_directory_owner(directory, _GROUP_SEARCHABLE, (agent, agent), (user, agent))
