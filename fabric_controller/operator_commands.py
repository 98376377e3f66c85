"""Operator commands that take effect immediately: drain, resume, failover and halt."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Final

import click

from fabric_controller.command_lines import command
from fabric_controller.console import (
    EXIT_UNREACHABLE,
    check_partition,
    dry_run_option,
    fail,
    json_option,
    open_client,
    open_journal,
    poll_or_exit,
    print_result,
    with_settings,
)
from fabric_controller.work import Issuer, Verb

if TYPE_CHECKING:
    from fabric_controller.enclave_client import EnclaveClient
    from fabric_controller.observe import PartitionView, State
    from fabric_controller.settings import FabricSettings

POLL_SECONDS: Final = 0.25

HANDOVER_SECONDS: Final = 10.0

RESTART_SECONDS: Final = 10.0
"""How long ``resume`` waits for a partition that may be restarting."""


def _send(settings: FabricSettings, client: EnclaveClient, verb: Verb, partition: int) -> State:
    from fabric_controller.enclave_client import EnclaveError
    from fabric_controller.issuing import issue

    name = verb.value.lower()
    with open_journal(settings) as journal, journal.exclusive():
        try:
            return issue(journal, client, verb, partition, Issuer.OPERATOR)
        except EnclaveError as error:
            if error.outcome_unknown:
                fail(
                    f"partition {partition} did not respond ({error.code}); the outcome is unknown",
                    f"mhsm-fabric status\nretry the {name} if it failed{_failure_hints(verb, partition)}",
                    EXIT_UNREACHABLE,
                    reason=error.code,
                    definite=False,
                )
            text = f"partition {partition} refused the {name} ({error.code})"
            fail(text, "mhsm-fabric status" + _failure_hints(verb, partition), reason=error.code)


def _failure_hints(verb: Verb, partition: int) -> str:
    """Return advice to append to the error of a failed drain or resume command, or "" for other commands."""
    if verb is Verb.DRAIN:
        return command(
            "\nif the drain took effect, the partition stays drained until you resume it\n"
            "mhsm-fabric resume {}",
            partition,
        )
    if verb is Verb.RESUME:
        return command(
            "\nif it keeps failing, another controller may have begun to replace it\nmhsm-fabric replace {}",
            partition,
        )
    return ""


@click.command()
@click.argument("partition", type=click.IntRange(min=0))
@dry_run_option
@json_option
@with_settings
def drain(settings: FabricSettings, *, partition: int, dry_run: bool, as_json: bool) -> None:
    """Take PARTITION out of service. Fails if fewer than two partitions would keep serving."""
    from fabric_controller.planner import others_serving
    from fabric_controller.report import drain_blocker, recovery_hints

    check_partition(settings, partition)
    with open_client(settings) as client:
        # Check first to give a useful error: a partition rejects without giving a reason. The partition
        # still makes the final decision.
        snapshot = poll_or_exit(settings, client)
        _check_responding(snapshot.view(partition))
        blocker = drain_blocker(snapshot, partition)
        if blocker:
            with open_journal(settings) as journal:
                lines = "\n".join(recovery_hints(snapshot, journal.work, None))
            fail(blocker, lines or "mhsm-fabric status")
        if dry_run:
            others = others_serving(snapshot, partition)
            text = f"partition {partition} would be drained; {others} others keep serving"
            return print_result(
                text, {"dry_run": True, "partition": partition, "others_serving": others}, as_json=as_json
            )
        state = _send(settings, client, Verb.DRAIN, partition)
    return print_result(
        f"partition {partition}: {state.value}",
        {"partition": partition, "state": state.value},
        as_json=as_json,
        suggestion=command("mhsm-fabric resume {}", partition),
    )


@click.command()
@click.argument("partition", type=click.IntRange(min=0), required=False)
@dry_run_option
@json_option
@with_settings
def resume(settings: FabricSettings, *, partition: int | None, dry_run: bool, as_json: bool) -> None:
    """Put PARTITION back into service.

    If PARTITION is omitted, continue the restart, patch or replacement that has halted.
    """
    from fabric_controller.report import half_replaced, resume_blocker

    if partition is None:
        return _continue(settings, dry_run=dry_run, as_json=as_json)
    check_partition(settings, partition)
    with open_journal(settings) as journal:
        work = journal.work
    with open_client(settings) as client:
        view = _await_restart(settings, client, partition)
        _check_responding(view)
        blocker = resume_blocker(view, work)
        if blocker:
            partly_replaced = half_replaced(view, work)
            fail(
                blocker,
                command("mhsm-fabric replace {}", partition) if partly_replaced else "mhsm-fabric status",
            )
        if dry_run:
            state_name = view.state_name
            text = f"partition {partition} is {view.description} and would be resumed"
            return print_result(
                text, {"dry_run": True, "partition": partition, "state": state_name}, as_json=as_json
            )
        state = _send(settings, client, Verb.RESUME, partition)
    return print_result(
        f"partition {partition}: {state.value}",
        {"partition": partition, "state": state.value},
        as_json=as_json,
        suggestion="mhsm-fabric status",
    )


def _await_restart(settings: FabricSettings, client: EnclaveClient, partition: int) -> PartitionView:
    from fabric_controller.observe import State
    from fabric_controller.settings import timeout_factor

    until = time.monotonic() + RESTART_SECONDS * timeout_factor()
    while True:
        view = poll_or_exit(settings, client).view(partition)
        is_starting = not view.responding or view.state_name in {State.STARTING, State.HEALING}
        # Until it has loaded the pool's state, a partition does not know that it is drained.
        is_loading = view.state_name == State.SERVING and not view.serving
        if not (is_starting or is_loading) or time.monotonic() >= until:
            return view
        time.sleep(POLL_SECONDS)


def _continue(settings: FabricSettings, *, dry_run: bool, as_json: bool) -> None:
    with open_journal(settings) as journal, journal.exclusive() as work:
        if work.goal is None or work.halted is None:
            fail("no work is halted", "mhsm-fabric status")
        if not dry_run:
            journal.append({"kind": "continue"})
    print_result(
        "the work would continue" if dry_run else "the work continues",
        {"dry_run": dry_run, "was_halted_because": work.halted},
        as_json=as_json,
        suggestion="mhsm-fabric status --watch",
    )


@click.command()
@click.option(
    "--abandon",
    is_flag=True,
    help="Cancel the restart, patch or replacement permanently, even if it has already halted.",
)
@dry_run_option
@json_option
@with_settings
def halt(settings: FabricSettings, *, abandon: bool, dry_run: bool, as_json: bool) -> None:
    """Pause the restart, patch or replacement in progress. Drained partitions stay drained."""
    if abandon:
        return _abandon(settings, dry_run=dry_run, as_json=as_json)
    with open_journal(settings) as journal, journal.exclusive() as work:
        if not work.running:
            suggestion = "mhsm-fabric halt --abandon" if work.goal else "mhsm-fabric status"
            fail("the work has halted already" if work.goal else "no work is in progress", suggestion)
        if not dry_run:
            reason = "an operator has halted it"
            journal.append({"kind": "halt", "by": Issuer.OPERATOR.value, "reason": reason})
    return print_result(
        "the work would be halted" if dry_run else "the work is halted",
        {"dry_run": dry_run, "halted": not dry_run},
        as_json=as_json,
        suggestion="mhsm-fabric resume\nmhsm-fabric halt --abandon",
    )


def _abandon(settings: FabricSettings, *, dry_run: bool, as_json: bool) -> None:

    with open_journal(settings) as journal, journal.exclusive() as work:
        if work.goal is None:
            fail("there is no work", "mhsm-fabric status")
        if not dry_run:
            journal.append({"kind": "abandon", "by": Issuer.OPERATOR.value})
    print_result(
        "the work would be abandoned" if dry_run else "the work is abandoned",
        {"dry_run": dry_run, "abandoned": not dry_run},
        as_json=as_json,
        suggestion="mhsm-fabric status\nthe status shows which partitions were left drained, if any",
    )


@click.command()
@dry_run_option
@json_option
@with_settings
def failover(settings: FabricSettings, *, dry_run: bool, as_json: bool) -> None:
    """Make another partition responsible for the pool's compaction and scheduled jobs.

    One partition at a time runs this background work (housekeeping). The command hands the work to the next
    serving partition.
    """
    from fabric_controller.planner import others_serving

    with open_client(settings) as client:
        snapshot = poll_or_exit(settings, client)
        holder = snapshot.housekeeper
        if holder is None:
            fail("no partition holds the housekeeping role", "mhsm-fabric status")
        if not others_serving(snapshot, holder):
            fail("no other serving partition can take the role", "mhsm-fabric status")
        if dry_run:
            text = f"partition {holder} would hand over the housekeeping role"
            return print_result(text, {"dry_run": True, "holder": holder}, as_json=as_json)
        _send(settings, client, Verb.RELINQUISH, holder)
        successor = _await_successor(settings, client, holder)
    if successor is None:
        fail("no partition has taken the role yet", "mhsm-fabric status", EXIT_UNREACHABLE, definite=False)
    return print_result(
        f"housekeeping: partition {holder} has handed over to partition {successor}",
        {"from": holder, "to": successor},
        as_json=as_json,
    )


def _await_successor(settings: FabricSettings, client: EnclaveClient, holder: int) -> int | None:
    until = time.monotonic() + HANDOVER_SECONDS
    while time.monotonic() < until:
        found = poll_or_exit(settings, client, definite=False).housekeeper
        if found not in {None, holder}:
            return found
        time.sleep(POLL_SECONDS)
    return None


def _check_responding(view: PartitionView) -> None:
    """Exit without sending the command if the target partition does not respond."""
    if not view.responding:
        fail(f"partition {view.index} does not respond", "mhsm-fabric status", EXIT_UNREACHABLE)


COMMANDS: Final = (drain, resume, failover, halt)
