"""Checks the processes, files, networks and clocks on which the partitions depend."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Iterator
from dataclasses import replace
from typing import Final

from hsm_pool.client.command_lines import words
from hsm_pool.common.health.member_health import MemberHealth
from hsm_pool.common.health.node_condition import NodeCondition
from hsm_pool.common.network.probes import ConnectionFault
from hsm_pool.node.files import damage, table, unusable
from hsm_pool.status.checks import repairs
from hsm_pool.status.findings import Code, Effect, Finding, Manual, Step
from hsm_pool.status.observations import Observations, PausedProcess
from hsm_pool.status.process_failures import FAILURES_SHOWN, PROCESSES
from hsm_pool.status.redundancy import Problem
from hsm_pool.status.rows import PROXIED, PartitionStatus

_KILL_OPTIONS: Final = {
    "partition": "",
    "store_member": "--what store",
    "node_agent": "--what agent",
    "supervisor": "--what supervisor",
    "fabric_controller": "--what controller",
    "token_issuer": "--what issuer",
}
_SHARED_PROCESSES: Final = {
    "supervisor": ("the supervisor is paused, so it restarts no process", Effect.LESS_REDUNDANCY),
    "fabric_controller": ("the fabric controller is paused", Effect.LESS_REDUNDANCY),
    "token_issuer": ("the token issuer is paused, so Azure programs cannot sign in", Effect.SIGN_IN_FAILS),
}
_DECLARE_LOST: Final = Step(
    words("mhsm help audit"), 'then declare the old log lost ("A lost log")', manual=Manual.REVIEW
)
_OPEN_PORT: Final = Step(
    words("mhsm help machines"), "open the port, or fix the name or the route", manual=Manual.NETWORK
)
_SYNCHRONIZE: Final = Step(text="synchronize the clocks with NTP", manual=Manual.CLOCK)
_ELSE_OPEN_PORT: Final = replace(_OPEN_PORT, text=f"if that machine reports no problem, {_OPEN_PORT.text}")
_NOT_LISTENING: Final = frozenset({"", ConnectionFault.REFUSED.name, ConnectionFault.SLOW.name})
"""The causes with which a partition's own process is at fault, and not the way to it."""


def paused_processes(observed: Observations) -> Iterator[Finding]:
    for name, node in observed.paused:
        steps = _resume(observed, name, node)
        if name in _SHARED_PROCESSES:
            message, effect = _SHARED_PROCESSES[name]
            yield Finding(Code.PROCESS_PAUSED, message, effect, observed.machine_of(node), steps)
        else:
            message = f"partition {node}: its {PROCESSES[name][0]} is paused"
            yield Finding(Code.PROCESS_PAUSED, message, observed.node_effect, node, steps)
    for problem in _problems(observed, "node_agent", "supervisor"):
        node = problem.index
        if not observed.rows[node].is_here:
            steps = _resume(observed, problem.component, node)
            yield Finding(Code.PROCESS_PAUSED, problem.message, observed.node_effect, node, steps)


def _resume(observed: Observations, name: str, node: int) -> tuple[Step, ...]:
    command = words("mhsm kill {} {} --signal CONT", node, _KILL_OPTIONS[name].split())
    return (Step(command, machine=observed.machine_of(node), manual=None),)


def controller(observed: Observations) -> Iterator[Finding]:
    """Only the partitions know whether the controller reaches them."""
    problems = _problems(observed, "fabric_controller")
    if not problems:
        return
    message = problems[0].message
    if others := [str(problem.index) for problem in problems[1:]]:
        message += f"; the same applies to partition {' and '.join(others)}"
    node = None if others else problems[0].index
    yield Finding(Code.CONTROLLER_SILENT, message, Effect.LESS_REDUNDANCY, node, _controller_steps(observed))


def _controller_steps(observed: Observations) -> tuple[Step, ...]:
    first = observed.rows[0]
    if not first.is_here:
        return (repairs.status_on(0), _ELSE_OPEN_PORT) if first.responds else ()
    if not observed.controller_runs:
        return ()  # it is paused, or the supervisor is restarting it
    if not observed.controller_works:
        command = words("mhsm kill 0 --what controller")
        return (Step(command, "the supervisor then restarts it", observed.machine_of(0), manual=None),)
    if observed.is_one_machine:
        return (Step(text="check the certificates and settings in fabric/", manual=Manual.REVIEW),)
    return (_OPEN_PORT,)


def damaged_files(observed: Observations) -> Iterator[Finding]:
    groups: dict[tuple[tuple[Step, ...], int | None], list[damage.Damage]] = defaultdict(list)
    for each in observed.files.damaged:
        groups[_file_steps(observed, each), observed.files.node_of(each)].append(each)
    for (steps, node), files in groups.items():
        is_needed = any(each.stops or each.recovery is table.Recovery.REBUILT for each in files)
        is_needed = is_needed or any(_reader_is_down(observed, each) for each in files)
        effect = observed.node_effect if is_needed else Effect.NONE
        if any(each.kind is unusable.TOKEN_ISSUER_FILE for each in files):
            effect = Effect.SIGN_IN_FAILS
        elif any(each.kind is unusable.ATTESTATION_AUTHORITY_FILE for each in files):
            effect = Effect.SOME_CALLS_FAIL
        yield Finding(Code.FILE_DAMAGED, damage.describe(files), effect, node, steps)


def _reader_is_down(observed: Observations, file: damage.Damage) -> bool:
    """A running process has already read its files, but one that has exited cannot start without them."""
    if file.directory != observed.files.directory:
        return False
    if (node := table.node_of(file.name)) is not None:
        return not observed.rows[node].responds
    if file.name.startswith("fabric/"):
        unreached = {problem.index for problem in _problems(observed, "fabric_controller")}
        reaches_none = unreached == {row.index for row in observed.rows if row.responds}
        return not observed.controller_runs or reaches_none
    return bool(observed.cloud_failures)


def _file_steps(observed: Observations, file: damage.Damage) -> tuple[Step, ...]:
    machine = observed.local_machine
    node = table.node_of(file.name)
    if file.is_reissued:
        return repairs.restart(observed, file.advice)
    if file.recovery is table.Recovery.REBUILT and node is not None:
        if file.directory == observed.files.directory:
            return repairs.replacement(observed, node)
        return (Step(words("mhsm status --data-dir {}", file.directory), manual=None),)  # of the nested pool
    restore = Step(text=file.advice, machine=machine, manual=Manual.FILES)
    if not file.can_be_given_up:
        return (restore,)
    # mhsm up accepts either all losses or none.
    lost = [each for each in observed.files.damaged if each.can_be_given_up]
    accept = damage.accept_command(each.path for each in lost)
    text = f"without a copy, stop the pool; the second command {damage.describe_losses(lost)}:"
    return (
        restore,
        Step(words("mhsm down"), text, machine, discards_data=True, manual=None),
        Step(accept, machine=machine, discards_data=True, manual=None),
    )


def failing_processes(observed: Observations) -> Iterator[Finding]:
    for row in observed.rows:
        for name, (what, log) in reversed(PROCESSES.items()):
            failures = row.failures.get(name, 0)
            if failures < FAILURES_SHOWN:
                continue
            node = row.index
            logs = f"nodes/{node}/logs/{log.format(index=node)}.log and those before it"
            now = ", and runs at the moment" if row.process_ids.get(name) else ""
            message = (
                f"partition {node}: its {what} does not stay up: ended {failures} times in a row{now}; {logs}"
            )
            if error := observed.last_errors.get((node, name)):
                message += f"; the last error was: {error}"
            yield Finding(
                Code.PROCESS_FAILING, message, observed.node_effect, node, _restore(observed, row, name)
            )
    for message in observed.cloud_failures.values():
        yield Finding(
            Code.PROCESS_FAILING, message, Effect.SIGN_IN_FAILS, observed.local_machine, _read_log(observed)
        )


def _read_log(observed: Observations) -> tuple[Step, ...]:
    text = "fix the cause that the log names, or find what kills the process; it restarts by itself"
    return (Step(text=text, machine=observed.local_machine, manual=Manual.REVIEW),)


def _restore(observed: Observations, row: PartitionStatus, process: str) -> tuple[Step, ...]:
    """Return the steps for a process that keeps exiting, unless it has recovered or the cause is known."""
    if process != "store_member":
        has_damaged_file = any(observed.files.node_of(each) == row.index for each in observed.files.damaged)
        return () if row.responds or has_damaged_file or repairs.is_damaged(row) else _read_log(observed)
    if repairs.is_damaged(row) or not repairs.member_keeps_exiting(observed, row):
        return ()
    if row.state in {"UNREACHABLE", "STARTING", "HEALING"}:
        return ()  # it is about to serve through the other members, and must then be drained first
    found = observed.health.node_conditions.get(row.index)
    if found is NodeCondition.DATA_LOST:
        return repairs.replacement(
            observed, row.index, f"etcd cannot use the data in nodes/{row.index}/store:"
        )
    condition = f"if the store member's log reports damaged data in nodes/{row.index}/store:"
    if found is None:
        return repairs.replacement(observed, row.index, condition)
    # The agent has found no damage. If the cause is a used port, for example, a new member fails too. And
    # if two members have different data, the one that starts later exits, even if the other is corrupt.
    condition = f"wait a minute, in which etcd checks that the other two members agree; then, {condition}"
    steps = repairs.replacement(observed, row.index, condition)
    return tuple(replace(step, manual=Manual.REVIEW) for step in steps)


def is_cut_off(row: PartitionStatus) -> bool:
    """Return whether a partition does not respond for a reason other than a process on this machine."""
    return row.state == "UNREACHABLE" and not (row.is_here and row.cause in _NOT_LISTENING)


def unreachable_partitions(observed: Observations) -> Iterator[Finding]:
    silent = list(filter(is_cut_off, observed.rows))
    for row in silent:
        steps = _reach(observed, row)
        if row is silent[-1] and not observed.is_one_machine and row.cause != PROXIED:
            steps += _if_gone(observed, silent)
        message = f"partition {row.index}: {row.reason}"
        yield Finding(Code.PARTITION_UNREACHABLE, message, observed.node_effect, row.index, steps)


def _if_gone(observed: Observations, silent: list[PartitionStatus]) -> tuple[Step, ...]:
    remaining = [row for row in observed.rows if row not in silent]
    if observed.serving or sum(not row.store_disk_lost for row in remaining) > 1:
        text = (
            "if a machine or its disk will not return, do not run mhsm up in an empty directory: restore "
            'the copy of its identity first ("Restore a lost machine")'
        )
        return (Step(words("mhsm help machines"), text, manual=Manual.FILES),)
    condition = "if fewer than two intact machines will run at their addresses, "
    return repairs.disk_recovery(observed, (row.index for row in remaining or silent), condition)


def _reach(observed: Observations, row: PartitionStatus) -> tuple[Step, ...]:
    node = row.index
    keep = f"start the machine of partition {node}, and keep its disk"
    if row.cause == PROXIED:
        return (Step(text="add the machines to no_proxy", manual=Manual.NETWORK),)
    if row.cause == ConnectionFault.NO_ROUTE.name and not row.is_here:
        switch_on = Step(text=f"{keep}; if it runs, open its ports", machine=node, manual=Manual.MACHINE)
        return switch_on, Step(words("mhsm up"), machine=node, manual=None)
    if row.cause not in _NOT_LISTENING:
        text = "check the names, addresses, clocks and data directory"
        return (Step(words("mhsm help trouble"), text, manual=Manual.NETWORK),)
    member_runs = repairs.member_health(observed, node) in {MemberHealth.HEALTHY, MemberHealth.NO_QUORUM}
    if row.cause == ConnectionFault.REFUSED.name and not member_runs:
        return repairs.status_on(node), Step(words("mhsm up"), f"if it is stopped, {keep}", node, manual=None)
    return (repairs.status_on(node),)


def unreachable_ports(observed: Observations) -> Iterator[Finding]:
    for problem in _problems(observed, "link"):
        yield Finding(
            Code.PORT_UNREACHABLE, problem.message, observed.node_effect, problem.index, (_OPEN_PORT,)
        )
    for problem in _problems(observed, "client_port"):
        yield Finding(
            Code.PORT_UNREACHABLE, problem.message, Effect.SOME_CALLS_FAIL, problem.index, (_OPEN_PORT,)
        )
    for problem in _problems(observed, "token_issuer"):
        node = problem.index
        if not observed.rows[node].is_here:
            steps: tuple[Step, ...] = (repairs.status_on(node), _ELSE_OPEN_PORT)
        elif PausedProcess("token_issuer", node) in observed.paused or observed.cloud_failures:
            continue
        else:
            steps = ()  # it is restarting
        yield Finding(Code.PORT_UNREACHABLE, problem.message, Effect.SIGN_IN_FAILS, node, steps)


def members(observed: Observations) -> Iterator[Finding]:
    for problem in _problems(observed, "store_member"):
        if observed.health.has_external_store:
            if observed.health.store_members[problem.index].health is MemberHealth.FOREIGN:
                continue  # STORE_FORKED reports it
            step = Step(text="repair the external etcd cluster", manual=Manual.REVIEW)
            yield Finding(Code.MEMBER_DOWN, problem.message, observed.node_effect, None, (step,))
            continue
        row = observed.rows[problem.index]
        steps: tuple[Step, ...] = ()
        is_silent = repairs.member_health(observed, row.index) is MemberHealth.UNREACHABLE
        if observed.health.waiting_member == row.index:
            # While the others are off, starting them is enough.
            steps = (_OPEN_PORT,) if sum(each.responds for each in observed.rows) > 1 else ()
        elif is_silent and row.responds and not row.is_here and not repairs.is_damaged(row):
            steps = (repairs.status_on(row.index),)
        yield Finding(Code.MEMBER_DOWN, problem.message, observed.node_effect, row.index, steps)


def clocks(observed: Observations) -> Iterator[Finding]:
    serving = [row for row in observed.rows if row.can_serve]
    skewed = [row for row in observed.rows if row.clock_skew_seconds]
    effect = observed.node_effect
    if serving and all(row.clock_disputed for row in serving):
        effect = Effect.WRITES_FAIL
    elif serving and (len(skewed) > 1 or all(row.clock_unconfirmed for row in serving)):
        effect = Effect.SOME_CALLS_FAIL
    for row in skewed:
        seconds = row.clock_skew_seconds or 0.0
        direction = "ahead of" if seconds > 0 else "behind"
        message = (
            f"partition {row.index}: the clock of {observed.hosts[row.index]} is {abs(seconds):.1f} s "
            f"{direction} the others that respond"
        )
        yield Finding(Code.CLOCK_SKEW, message, effect, row.index, (_SYNCHRONIZE,))
    for row in serving:
        if row.clock_unconfirmed:
            rejected = "operations with keys that have a not-before or expiry date"
            if row.clock_disputed:
                rejected = f"writes, lists, calls with tokens and {rejected}"
            message = (
                f"partition {row.index}: no other partition confirms its clock, so it rejects {rejected}"
            )
            yield Finding(Code.CLOCK_UNCONFIRMED, message, effect, row.index)


def audit_logs(observed: Observations) -> Iterator[Finding]:
    for row in observed.rows:
        node = row.index
        message = f"partition {node}: {row.audit_failure}"
        if row.audit_unwritable:
            text = f"free space on the disk of nodes/{node}/audit"
            steps: tuple[Step, ...] = (
                Step(text=text, machine=observed.machine_of(node), manual=Manual.SPACE),
            )
            if node in observed.health.lost_audit_logs:
                steps = _new_audit_log(observed, node)
            effect = Effect.SOME_CALLS_FAIL if observed.serving else Effect.ALL_CALLS_FAIL
            yield Finding(Code.AUDIT_UNWRITABLE, message, effect, node, steps)
        elif row.audit_failure:
            verify = Step(words("mhsm audit verify"), manual=Manual.REVIEW)
            text = f"if that log is damaged or old, move nodes/{node}/audit away while its node is stopped"
            new_log = Step(text=text, machine=observed.machine_of(node), manual=Manual.FILES)
            yield Finding(
                Code.AUDIT_NOT_COSIGNED, message, Effect.NONE, node, (verify, new_log, _DECLARE_LOST)
            )


def _new_audit_log(observed: Observations, node: int) -> tuple[Step, ...]:
    machine = observed.machine_of(node)
    text = f"move what is left of nodes/{node}/audit away, and restart the node, which begins a new log:"
    return (
        Step(words("mhsm kill {} --what agent", node), text, machine, manual=Manual.FILES),
        _DECLARE_LOST,
    )


def _problems(observed: Observations, *components: str) -> list[Problem]:
    return [problem for problem in observed.health.problems if problem.component in components]


CHECKS: Final = (
    paused_processes,
    controller,
    damaged_files,
    failing_processes,
    unreachable_partitions,
    unreachable_ports,
    members,
    clocks,
    audit_logs,
)
