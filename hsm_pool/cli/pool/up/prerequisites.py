"""Checks the programs and routes that a pool needs before any of its processes starts.

A program that is found missing only later appears as a process that keeps exiting.
"""

from __future__ import annotations

from pathlib import Path

from hsm_pool.cli.common import programs
from hsm_pool.cli.common.exit_codes import fail
from hsm_pool.cli.common.terminal import warn
from hsm_pool.client.command_failures import ETCD_UNUSABLE
from hsm_pool.common import settings
from hsm_pool.data_directory import node_settings
from hsm_pool.node.etcd import etcd_binary


def check_temporary_pool(*other_programs: str) -> None:
    """Exit unless the programs of a new pool with default options, and ``other_programs``, are installed."""
    programs.require_setpriv()
    try:
        etcd_binary.usable_version(etcd_binary.find_etcd(None))
    except etcd_binary.EtcdUnusable as error:
        fail(str(error), "mhsm setup", reason=ETCD_UNUSABLE)
    programs.require(*other_programs)


def check_stored_pool(directory: Path, *, replaces_etcd: bool = False, adds_firmware: bool = False) -> None:
    """Exit if a program that a pool's settings call for is not installed, and warn about wrong routes."""
    for file in directory.glob(f"nodes/*/{node_settings.AGENT_FILE}"):
        try:
            member = settings.load(settings.NodeSettings, file).store_member
        except (OSError, ValueError):
            continue  # the supervisor reports a damaged file
        if (
            member
            and not replaces_etcd
            and not Path(etcd_binary.configured_or_fallback(member.binary)).is_file()
        ):
            message = f"etcd was not found, and the pool's {member.binary} no longer exists"
            fail(message, "mhsm setup", reason=ETCD_UNUSABLE)
        if member and not member.peer_url.startswith("https://127."):
            from hsm_pool.node.provisioning.source_addresses import describe_wrong_routes

            for route in describe_wrong_routes(member):
                warn(route)
    if adds_firmware or any(directory.glob("nodes/*/firmware/*")):
        programs.require("env")  # starts a partition from a firmware image
