"""Runs a pool's processes as separate users when root starts the pool.

This supports guarantees G3 (key secrecy) and G5 (the fabric controller cannot see keys).

The users and groups are consecutive numeric ids, and nothing is added to /etc/passwd. There is one user for
each kind of process: one for all three partitions, one for the node agents and one for the etcd members.
Giving each partition its own user would protect nothing, because they all hold the same keys. The supervisor
stays root, so that it can start the other processes and set file ownership at every start.
"""

from __future__ import annotations

import grp
import importlib.util
import os
import pwd
import subprocess
import sys
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from hsm_pool.common.files.regular_files import set_directory_owner, set_file_owner
from hsm_pool.common.process import interpreter
from hsm_pool.common.process.process_environment import disabled_measures
from hsm_pool.common.settings import PartitionSettings
from hsm_pool.data_directory.node_settings import PARTITION_FILE
from hsm_pool.data_directory.pool_files import node_directory
from hsm_pool.node.process_control import installation, ownership
from hsm_pool.node.process_control.bind_mounts import PathNotReachable, expose_paths
from hsm_pool.node.process_control.ownership import NodeUsers
from hsm_pool.node.process_control.processes import RunAs, with_parent_death_signal
from hsm_pool.partition.sandbox import node_paths
from hsm_pool.partition.sandbox.node_paths import Purpose

_SEARCHABLE = 0o711
_PRIVATE = 0o700
_STORE_MEMBER_FILES = ("store-server", "store-peer")


@dataclass(frozen=True, slots=True)
class Users:
    """The user id of each kind of process. Each group id equals its user id."""

    partition: int
    store_member: int
    node_agent: int
    fabric_controller: int
    token_issuer: int
    gateway: int

    @classmethod
    def beginning_at(cls, first: int) -> Users:
        return cls(*range(first, first + 6))

    @property
    def node(self) -> NodeUsers:
        return NodeUsers(self.node_agent, self.partition, self.store_member)

    @property
    def agent_runs_as(self) -> RunAs:
        return RunAs(self.node_agent, ownership.CAPABILITIES)


class NotSeparated(Exception):
    """The pool's processes cannot run as separate users; the message says why.

    They then all run as the user that started the pool.
    """


def separate(directory: Path, first: int, etcd: str, partitions: Sequence[PartitionSettings]) -> Users:
    """Set up mounts and file ownership so that each kind of pool process can run as its own Unix user.

    Call this at startup, while the process has only one thread. ``first`` is the first user id, and ``etcd``
    is the path of the binary, or "" if the pool uses an external cluster.

    Raises:
        NotSeparated: The processes cannot run as separate users on this machine.
    """
    if os.geteuid() != 0:
        raise NotSeparated("not root")
    if "separate-users" in disabled_measures():
        raise NotSeparated("disabled by --disable-hardening")
    users = Users.beginning_at(first)
    if conflict := _find_id_conflict(users):
        raise NotSeparated(conflict)
    probe = with_parent_death_signal(["/bin/sh", "-c", ":"], users.agent_runs_as)
    result = subprocess.run(probe, capture_output=True, cwd="/", check=False)
    if result.returncode:  # root in a container may lack the capabilities
        raise NotSeparated("this environment does not allow root to start processes as another user")
    before = directory.stat().st_mode
    directory.chmod(_SEARCHABLE)
    try:
        outside = [path for path in _external_paths(etcd, partitions) if not path.is_relative_to(directory)]
        expose_paths([directory, *_code_paths(), *outside])
    except PathNotReachable as closed:
        directory.chmod(before)
        raise NotSeparated(f"the separate users have no permission to access {closed}") from None
    _assign(directory, users, [partition.index for partition in partitions])
    return users


def reclaim_controller_files(directory: Path) -> None:
    """Undo an earlier :func:`separate` for the controller, which cannot read other users' files."""
    with suppress(OSError):  # only root can do this, and only the first machine has a controller
        if (directory / "fabric").stat().st_uid != os.geteuid():
            chown_tree(directory / "fabric", os.geteuid())


def recreate_log_directory(node: Path, users: Users | None) -> None:
    """Recreate a node's log directory if it is missing, so that the node's agent can start after a disk loss.

    The agent recreates the node's other directories, so it also becomes the owner of the directory ``node``.

    Raises:
        OSError: The directory could not be created, for example because ``node`` has not been restored yet.
    """
    logs = node / "logs"
    if logs.exists():
        return
    logs.mkdir(mode=_PRIVATE)
    if users:
        agent = (users.node_agent, users.node_agent)
        set_directory_owner(logs, _PRIVATE, agent)
        set_directory_owner(node, _SEARCHABLE, agent)


def _code_paths() -> Iterator[Path]:
    """Yield the paths of the interpreter, of what it and etcd load, and of this project's packages."""
    yield from (Path(sys.prefix), Path(sys.base_prefix), interpreter.executable())
    yield from installation.paths_to_mount()
    yield from map(Path, filter(None, os.environ.get("PYTHONPATH", "").split(os.pathsep)))
    for package in ("hsm_pool", "security_domain", "fabric_controller", "mhsm"):
        spec = importlib.util.find_spec(package)
        yield from (Path(location).parent for location in (spec and spec.submodule_search_locations) or ())


def _external_paths(etcd: str, partitions: Sequence[PartitionSettings]) -> Iterator[Path]:
    """Yield the user-configured paths that may be outside the data directory."""
    if etcd:
        yield Path(etcd)
    for partition in partitions:
        yield from map(Path, node_paths.find(Purpose.EXTERNAL_STORE | Purpose.FIRMWARE_REPOSITORY, partition))


def _find_id_conflict(users: Users) -> str:
    """Describe the first existing Unix user or group that has one of the ids, or return ""."""
    for number in (getattr(users, name) for name in Users.__slots__):
        for kind, find in (("user", pwd.getpwuid), ("group", grp.getgrgid)):
            try:
                name = find(number)[0]
            except KeyError:
                continue
            return f"{kind} id {number} already belongs to {name}"
    return ""


def _assign(directory: Path, users: Users, nodes: Iterable[int]) -> None:
    """Set the owner of everything in a pool's data directory. The pool must be stopped."""
    for parent in (directory, directory / "pki", directory / "policy", directory / "nodes"):
        if parent.is_dir():
            parent.chmod(_SEARCHABLE)
    for public in (*(directory / "pki").glob("*.crt"), *(directory / "policy").glob("admission-policy.json")):
        public.chmod(0o644)
    for index in nodes:
        _assign_node(node_directory(directory, index), users)
    for name, user in (("fabric", users.fabric_controller), ("token-issuer", users.token_issuer)):
        if (directory / name).is_dir():
            chown_tree(directory / name, user)


def _assign_node(node: Path, users: Users) -> None:
    for path in node.iterdir():
        if path.is_symlink():  # owned by the agent; its target keeps its owner
            os.chown(path, users.node_agent, users.node_agent, follow_symlinks=False)
            continue
        match path.name.partition(".")[0]:
            case "partition" | "platform" | "owner" | "audit" | "firmware":
                chown_tree(path, users.partition)
            case "store":
                chown_tree(path, users.store_member)
            case "pki":
                path.chmod(_SEARCHABLE)
                for file in path.iterdir():
                    chown_tree(file, _owner_of(file.name, users))
            case _:
                chown_tree(path, users.node_agent)
    os.chown(node, users.node_agent, users.node_agent)
    node.chmod(_SEARCHABLE)
    # The agent reads its children's ports and paths from this file, which contains no secret.
    set_file_owner(node / PARTITION_FILE, 0o640, users.partition, users.node_agent)
    # An interrupted replacement has moved the directory aside, and the agent still needs the counter in it.
    for directory in (node / "partition", *node.glob("partition.replaced-*")):
        if directory.is_dir() and not directory.is_symlink():
            ownership.assign_partition_directory(directory, users.node)
    if (node / "firmware").is_dir():
        # The agent records each image's start count in this directory.
        set_directory_owner(node / "firmware", 0o2770, (users.partition, users.node_agent))
        for name in ("active.json", "floor", "installed", "failure"):
            state = node / "firmware" / name
            if state.is_file():  # both users read these, and a copy may have lost its mode
                set_file_owner(state, 0o640, users.partition, users.node_agent)


def _owner_of(name: str, users: Users) -> int:
    if name.startswith("agent"):
        return users.node_agent
    return users.store_member if name.startswith(_STORE_MEMBER_FILES) else users.partition


def chown_tree(path: Path, user: int) -> None:
    """Recursively change the owner of a file or directory, without following symlinks."""
    os.chown(path, user, user, follow_symlinks=False)
    if path.is_dir() and not path.is_symlink():
        path.chmod(_PRIVATE)
        for directory, names, files in os.walk(path):
            for name in (*names, *files):
                os.chown(Path(directory) / name, user, user, follow_symlinks=False)
