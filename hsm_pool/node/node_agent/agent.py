"""The node agent: starts and restarts one partition and one etcd member. It never sees key material.

Both child processes are killed if the agent exits. Whenever their process ids change, the agent prints them
as a JSON line on standard output, which the supervisor reads.
"""

from __future__ import annotations

import json
import os
import re
import selectors
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path

from hsm_pool.common import logs
from hsm_pool.common.files.atomic_write import write_atomically
from hsm_pool.common.held_faults import must_stay_dead
from hsm_pool.common.process import interpreter, process_environment
from hsm_pool.common.settings import REST_SOCKET, NodeSettings, StoreMemberSettings
from hsm_pool.errors import FirmwareRefused
from hsm_pool.node.etcd import disk_rule, store_member
from hsm_pool.node.etcd.store_disk import StoreDisk
from hsm_pool.node.forking.idle_forks import IdleFork
from hsm_pool.node.node_agent import partition_admission as admission
from hsm_pool.node.node_agent.condition_watch import ConditionWatch
from hsm_pool.node.node_agent.disk_watch import DiskWatch, query_membership
from hsm_pool.node.node_agent.exit_notice import ExitNotices, incarnation, partition_is_dead
from hsm_pool.node.node_agent.partition_admission import AdmissionWatch
from hsm_pool.node.node_agent.renewal import RestartPolicy
from hsm_pool.node.node_agent.repair_obstacles import ObstacleCheck
from hsm_pool.node.process_control import ownership
from hsm_pool.node.process_control.ownership import NodeUsers
from hsm_pool.node.process_control.processes import Child, SignalPipe, next_wait_seconds
from hsm_pool.partition.firmware.failures import Failure
from hsm_pool.partition.firmware.locations import node_directory
from hsm_pool.partition.firmware.slots import INSTALLED, Slots
from hsm_pool.partition.sandbox import hardening
from hsm_pool.partition.sandbox.confinement import HeldFiles

_log = logs.ProblemLogger()
_PARTITION_BACKOFF_SECONDS = (0.05, 3.0)
_STORE_BACKOFF_SECONDS = (0.05, 3.0)
_PARTITION_STOP_SECONDS = 5.0
_STORE_STOP_SECONDS = 1.0
"""How long etcd may take to stop before it is killed. This is short because etcd would wait in vain to
transfer leadership when all members stop together, and killing it loses no data.
"""
_LOOP_SECONDS = 5.0
_JOINING_SECONDS = 0.2
_LOST_DISK_SECONDS = 5.0
START_SECONDS = 60.0 * process_environment.timeout_factor()
"""Time allowed for a new firmware image to start serving or report what it is waiting for."""


def partition_command(settings: NodeSettings) -> list[str]:
    """Return the command line for the active firmware image, or else for the installed package."""
    command = interpreter.module_command("hsm_pool.partition", "--settings", settings.partition_settings_file)
    image = None
    try:
        image = _select_image(settings)
    except FirmwareRefused as refused:
        _log.error("firmware", reason=refused.message)  # run the installed code, if peers admit it
    # The image's packages take precedence over the installed ones; libraries come from the machine.
    return ["env", f"PYTHONPATH={image}", *command] if image else command


def _select_image(settings: NodeSettings) -> Path | None:
    """Record a start. A second copy of the version keeps the loss of ``firmware/`` from undoing a patch."""
    slots = Slots(node_directory(settings))
    copy = Path(settings.data_directory, "firmware-version")
    saved = ""
    with suppress(OSError, ValueError):
        saved = copy.read_text()
    match = re.fullmatch(r"([1-9][0-9]{0,6}) ([0-9a-f]{96}|)", saved)
    if match and not slots.has_state():
        _log.warning("restored firmware/active.json", firmware_version=int(match[1]))
        slots.record_installed(slots.installed_measurement() or bytes.fromhex(match[2]))  # peers may run it
        slots.revert(int(match[1]))  # the partition measures the image, and fetches it again if necessary
    image = slots.starting()
    current = f"{slots.active().version} {slots.installed_measurement().hex()}"
    if slots.has_state() and current != saved:
        with suppress(OSError):  # a full disk must not stop the node
            write_atomically(copy, current.encode())
    return image


def hangs(settings: NodeSettings, partition: Child) -> bool:
    """Return whether a partition from a firmware image has not finished starting after START_SECONDS."""
    if not partition.process:
        return False
    if time.monotonic() - partition.started_at < START_SECONDS:
        return False
    try:
        return Slots(node_directory(settings)).hangs()
    except FirmwareRefused:
        return False  # already logged when the partition started


def active_version(settings: NodeSettings) -> int:
    """Return the firmware version that the partition will run the next time it starts."""
    try:
        return Slots(node_directory(settings)).active().version
    except FirmwareRefused:
        return INSTALLED


def run(
    settings: NodeSettings,
    command: Callable[[], Sequence[str]],
    users: NodeUsers | None = None,
    held: HeldFiles | None = None,
    other_members: Sequence[str] = (),
    idle_fork: IdleFork | None = None,
    own_endpoint: str = "",
    needed_files: Sequence[str] = (),
) -> None:
    """Start and supervise the node's partition and etcd member. Call this from the main thread.

    Return when SIGTERM arrives, or when the node agent itself must be restarted.

    ``command`` is called before each start of the partition. ``users`` is None for the current user. ``held``
    has the files that this process's Landlock rules refer to, and is None if it is not confined.
    ``other_members`` has the client endpoints of the other nodes' etcd members. ``idle_fork`` is for the
    partition's first start. ``own_endpoint`` is where the partition listens for node agents.
    ``needed_files`` must exist before a replacement may begin.
    """
    restart = RestartPolicy(settings, held)
    signals = SignalPipe()
    notices = ExitNotices(settings)
    logs = Path(settings.log_directory)
    inherited = os.environ.get(REST_SOCKET)
    partition = Child(
        "partition",
        (),
        logs,
        _PARTITION_BACKOFF_SECONDS,
        run_as=users.partition_runs_as if users else None,
        rest_socket=int(inherited) if inherited else None,
        idle_fork=idle_fork,
        is_held=partial(_is_held, settings, "partition"),
    )
    children = [partition]
    member: Child | None = None
    admitted = admission.read(settings)
    if not admitted.done:
        admission.apply(settings, admitted, users)
    member_runs_as = users.member_runs_as if users else None
    if settings.store_member:
        member = Child(
            "store",
            (),
            logs,
            _STORE_BACKOFF_SECONDS,
            run_as=member_runs_as,
            is_held=partial(_is_held, settings, "store_member"),
        )
        children.insert(0, member)
        _prepare_store(settings.store_member, users)  # until then, the agent cannot see the member's log
    disk = StoreDisk(settings, admitted.number, users.store_member if users else None)
    version = INSTALLED
    query = partial(query_membership, settings.store_member, other_members, member_runs_as)
    obstacles = ObstacleCheck(settings, needed_files, held, other_members, member_runs_as)
    conditions = ConditionWatch(settings, own_endpoint, disk, obstacles)
    watch = AdmissionWatch(
        settings,
        admitted.number,
        query,
        lambda number: disk.apply(disk_rule.AdmissionUsed(number)),
        conditions.current,
    )
    disk_watch = DiskWatch(settings, disk, query, conditions.current)
    _announce_exit(settings, notices)
    with selectors.DefaultSelector() as selector:
        for reader in (signals.reader, watch.reader, disk_watch.reader):
            selector.register(reader, selectors.EVENT_READ)
        while not signals.stopping and not restart.due(partition, member):
            changed = _take_verdict(disk_watch, disk, member)
            new = watch.take()
            if new:
                _log.warning("replacement partition admitted", number=new.number)
                _replace(settings, new, partition, member, users)
                disk.apply(disk_rule.Admitted(new.number))
                changed = True
            changed = disk.poll(member_runs=bool(member and member.process)) or changed
            _kill_if_hung(settings, partition, version)
            for child in children:
                changed = child.settle() or changed
                child.rotate_log_if_full()
                if child.reap():
                    changed = True
                    _note_exit(settings, child, version if child is partition else None)
                    if child is partition:
                        _announce_exit(settings, notices)
                if not child.due():
                    continue
                if child is partition and disk.joining:
                    # Wait until the new member knows its id. Once the partition is visible it can be replaced
                    # again, and the member would then take its successor's id.
                    child.start_at = time.monotonic() + _JOINING_SECONDS
                    continue
                changed = True
                if child is partition:
                    _prepare_partition(settings, users)
                    child.command = command()
                    version = active_version(settings)
                    child.start()
                else:
                    _start_store(settings, child, disk, users)
            if changed:
                _report(settings, partition, member, disk)
                conditions.update(partition, member)
            longest = _JOINING_SECONDS if disk.creating_log else _LOOP_SECONDS
            selector.select(next_wait_seconds(children, restart.wait_seconds(partition, longest)))
            signals.drain()
    conditions.close()
    partition.stop(_PARTITION_STOP_SECONDS)
    if member and settings.store_member:
        member.stop(_STORE_STOP_SECONDS, partial(store_member.has_successor, settings.store_member))
    watch.close()
    disk_watch.close()
    disk.follow_log()
    disk.close()
    notices.close()


def _is_held(settings: NodeSettings, part: str) -> bool:
    return must_stay_dead(Path(settings.data_directory).parent.parent, part, settings.index)


def _announce_exit(settings: NodeSettings, notices: ExitNotices) -> None:
    # The partition may have exited because another process holds the lock, so check the lock.
    # Read the incarnation first, so that the notice cannot name a newer process.
    last = incarnation(settings)
    if last and partition_is_dead(settings):
        notices.send(last)


def _take_verdict(watch: DiskWatch, disk: StoreDisk, member: Child | None) -> bool:
    """If the disk's state has changed, stop the etcd member or schedule its start, and return True."""
    if not watch.take_change() or member is None:
        return False
    if disk.current.state is disk_rule.State.REJECTED:
        member.kill()
    elif member.process is None:
        member.start_at = time.monotonic()
    return True


def _kill_if_hung(settings: NodeSettings, partition: Child, version: int) -> None:
    # Between an activation and the restart, the process still runs the previous image.
    if hangs(settings, partition) and version == active_version(settings):
        _log.error(
            "firmware start timed out", name=partition.name, firmware_version=version, seconds=START_SECONDS
        )
        partition.kill()
        # Two more such starts would keep the partition out of service for longer than the controller waits.
        Slots(node_directory(settings)).give_up(Failure.TIMED_OUT)


def _note_exit(settings: NodeSettings, child: Child, version: int | None) -> None:
    if version is not None and version != active_version(settings):
        child.failures = 0  # it exited for a patch or a rollback
    firmware = {} if version is None else {"firmware_version": version}
    _log.warning("exited", name=child.name, exit_code=child.exit_code, **firmware)


def _replace(
    settings: NodeSettings,
    new: admission.Admission,
    partition: Child,
    member: Child | None,
    users: NodeUsers | None,
) -> None:
    """Replace this node's partition: stop it and the etcd member, and restart both with empty data.

    The restarts are only scheduled; this function does not wait for them.
    """
    partition.stop(_PARTITION_STOP_SECONDS)
    if member and settings.store_member:
        member.stop(_STORE_STOP_SECONDS)
    admission.apply(settings, new, users)
    for child in (member, partition):
        if child:
            child.start_at = time.monotonic()


def _start_store(settings: NodeSettings, member: Child, disk: StoreDisk, users: NodeUsers | None) -> None:
    """Prepare the etcd member's directory and start the member, unless the member has lost its data."""
    if settings.store_member is None:
        return
    member.start_at = time.monotonic() + _LOST_DISK_SECONDS
    if _prepare_store(settings.store_member, users) and disk.may_start():
        member.command = store_member.command(
            settings.store_member, joining=disk.joining, node=Path(settings.data_directory)
        )
        with store_member.timer_slack():
            member.start()


def _prepare_store(member: StoreMemberSettings, users: NodeUsers | None) -> bool:
    directory = Path(member.data_directory)
    try:
        ownership.create_if_missing(directory, 0o700, None)
        if users:
            ownership.assign_store_directory(directory, users)
    except OSError as error:  # the member may have replaced it with a symlink
        _log.error("cannot prepare the store member's directory", cause=error.strerror)
        return False
    return True


def _prepare_partition(settings: NodeSettings, users: NodeUsers | None) -> None:
    """Recreate the partition's directories if they are missing, for example after a disk loss.

    The partition can then start and report which of its files are missing.
    """
    directory = Path(settings.incarnation_file).parent
    if ownership.create_if_missing(directory, 0o700, None) and users:
        ownership.assign_partition_directory(directory, users)
    user = users.partition if users else None
    ownership.create_if_missing(directory.with_name("audit"), 0o700, user)
    # The agent records each image's start count in this directory.
    ownership.create_if_missing(node_directory(settings), 0o2770 if users else 0o700, user)


def _report(settings: NodeSettings, partition: Child, member: Child | None, disk: StoreDisk) -> None:
    event = {
        "event": "processes",
        "index": settings.index,
        "hardening": [measure.name.lower() for measure in hardening.in_force()],
        "process_ids": {
            "partition": partition.process_id,
            "store_member": member.process_id if member else None,
        },
        "failures": {
            "partition": partition.failures,
            "store_member": member.failures if member else 0,
        },
        "store_disk_lost": disk.current.is_lost,
    }
    print(json.dumps(event), flush=True)
