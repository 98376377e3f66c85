"""Drains, restarts, replacements and patches, through the fabric controller's journal and planner."""

from __future__ import annotations

from contextlib import suppress
from functools import partial
from random import Random

from fabric_controller import controller, planner
from fabric_controller.enclave_client import EnclaveError
from fabric_controller.issuing import issue
from fabric_controller.observe import PartitionView
from fabric_controller.work import OK, Goal, Issuer, Replacement, RollOut, Verb, goal_entry
from hsm_pool.common.network.rpc_errors import CallIndefinite, CallRefused
from hsm_pool.errors import MHSMError
from tests.simulation.operators.history import Step
from tests.simulation.operators.images import AFFECTED, VERSIONS
from tests.simulation.operators.node import Node
from tests.simulation.operators.pool import Pool
from tests.simulation.operators.world import Skipped, World
from tests.simulation.stand_ins import Omitted

_PATCH_COMMANDS = 5
"""Stage, drain, activate, restart and resume."""


def procedure(draw: Random, region: str) -> list[Step]:
    at = partial(Step, region=region, partition=draw.randrange(3))
    plan = Step("plan", region)
    return draw.choice(
        [
            [at("drain"), at("resume")],
            [at("restart"), plan, plan, plan],
            [at("kill"), at("wait", argument="4"), at("replace"), plan, plan],
        ]
    )


def patch_procedure(draw: Random, region: str) -> tuple[list[Step], list[Step]]:
    """Return the steps that start a canary, and those that follow."""
    image = draw.choice(["misreading", "misreading", "miswriting", "miswriting", "sound"])
    plans = [Step("plan", region)] * _PATCH_COMMANDS
    canary = [Step("patch-canary", region, draw.randrange(3), image), *plans]
    # No guarantee covers a decoder that fails on every partition.
    if image != "misreading" and draw.random() < 0.8:
        rest = [Step("patch-all", region, 0, image), *plans * draw.randint(1, 2)]
        if image == "miswriting":  # the fault shows between any two of the next partition's first commands
            rest.insert(draw.randint(2, 4), Step("create", region, canary[0].partition, f"{AFFECTED}-5"))
        return canary, rest
    return canary, [Step("roll-back", region), *plans] * draw.randrange(2)


def command(verb: Verb, _world: World, node: Node, argument: str = "") -> None:
    pool = node.pool
    try:
        with pool.journal_lock, pool.journal.exclusive():
            issue(
                pool.journal,
                pool.enclave,
                verb,
                node.index,
                Issuer.OPERATOR,
                int(argument) if argument else None,
            )
    except EnclaveError as error:
        raise (CallIndefinite if error.outcome_unknown else CallRefused)(error.code) from None


def _request(pool: Pool, goal: Goal | None) -> None:
    """Replace the controller's goal."""
    if goal is None:
        raise Skipped
    with pool.journal_lock, pool.journal.exclusive():
        pool.journal.append(goal_entry(goal))


def _incarnations(pool: Pool) -> dict[int, int]:
    return {view.index: view.status.incarnation if view.status else 0 for view in pool.poll().partitions}


def restart(_world: World, node: Node, _: str) -> None:
    _request(node.pool, RollOut((node.index,), _incarnations(node.pool)))


def replace(_world: World, node: Node, _: str) -> None:
    _request(node.pool, Replacement(node.index, _incarnations(node.pool)[node.index]))


def patch_canary(_world: World, node: Node, image: str) -> str:
    _request(node.pool, RollOut((node.index,), _incarnations(node.pool), VERSIONS[image]))
    return f"patch-canary {image}"


def patch_all(_world: World, node: Node, image: str) -> str:
    _request(node.pool, RollOut((0, 1, 2), _incarnations(node.pool), VERSIONS[image]))
    return f"patch-all {image}"


def roll_back(_world: World, node: Node, _: str = "") -> None:
    _request(node.pool, planner.canary_rollback(node.pool.poll()))


def plan(world: World, node: Node, _: str) -> str:
    """Let the controller poll until it takes one step."""
    pool = node.pool
    before = pool.journal.work
    if not before.running or not world.wait(lambda: _take_step(pool), 4):
        raise Skipped
    work = pool.journal.work
    if work.counter == before.counter or not work.attempts:
        return "plan halt" if work.halted else "plan done"
    if work.attempts[-1].code != OK:
        raise Skipped(work.attempts[-1])
    return f"plan {work.attempts[-1].verb.lower()}"


def _take_step(pool: Pool) -> bool:
    with pool.journal_lock:
        before = pool.journal.work
        snapshot = pool.poll()
        has_acted = controller.take_step(pool.journal, pool.enclave, snapshot, before.counter, Omitted())
        for view in snapshot.partitions:
            if view.responding and view.status.firmware_failure in {"READ_BACK", "UNREADABLE"}:
                pool.failed_images[view.status.firmware_version].add(view.index)
        for attempt in pool.journal.work.attempts[len(before.attempts) :]:
            if attempt.verb is Verb.ACTIVATE:
                _check_not_failed(pool, snapshot.view(attempt.partition), attempt.argument)
            if attempt.verb is Verb.HEAL:
                _start_admitted(pool)
    return has_acted


def _check_not_failed(pool: Pool, view: PartitionView, version: int) -> None:
    """Only a partition that has reported an image's failure may be given that image again."""
    failed_at = pool.failed_images[version]
    if failed_at and version > view.status.firmware_version:
        assert view.index in failed_at, f"a failed image was activated: at partition {view.index}"


def _start_admitted(pool: Pool) -> None:
    """Act as the node agents, which start with an empty disk once the pool has admitted a replacement."""
    for index, admission in pool.store.state().pool().admissions.items():
        node = pool.nodes[index]
        if admission.ready and admission.number > node.admission_number:
            node.admission_number = admission.number
            node.start_empty(admission.incarnation)


def finish_replacements(world: World, pool: Pool) -> None:
    if not pool.journal.work.begun:
        return
    for index, admission in pool.store.state().pool().admissions.items():
        if not admission.ready:
            with suppress(MHSMError):
                command(Verb.HEAL, world, pool.nodes[index - 1], str(index))
    _start_admitted(pool)


def remove_faulty_images(world: World, pool: Pool) -> None:
    """Roll a faulty canary back, or patch the whole pool if the image has spread."""
    faulty = [node for node in pool.nodes if 0 < node.firmware_version < VERSIONS["sound"]]
    if not faulty:
        return
    if planner.canary_rollback(pool.poll()):
        roll_back(world, faulty[0])
    else:
        patch_all(world, faulty[0], "sound")
    world.wait(lambda: _take_step(pool) and not pool.journal.work.running, 120)
    assert pool.journal.work.goal is None, f"a faulty image cannot be removed: {pool.journal.work.halted}"


def raise_floor(world: World, pool: Pool) -> None:
    patch_all(world, pool.nodes[0], "security-fix")
    world.wait(lambda: _take_step(pool) and not pool.journal.work.running, 120)
    assert world.wait(pool.serves), f"a partition does not serve after a patch: {pool}"


STEPS = {
    "drain": partial(command, Verb.DRAIN),
    "resume": partial(command, Verb.RESUME),
    "restart": restart,
    "replace": replace,
    "patch-canary": patch_canary,
    "patch-all": patch_all,
    "roll-back": roll_back,
    "plan": plan,
}
