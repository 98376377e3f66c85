"""Crashes, pauses and isolation of partitions, at once or between two commits."""

from __future__ import annotations

from functools import partial
from random import Random

from tests.simulation.operators.history import Step
from tests.simulation.operators.node import Node
from tests.simulation.operators.steps import ceremonies
from tests.simulation.operators.world import Skipped, World


def procedure(draw: Random, region: str) -> list[Step]:
    at = partial(Step, region=region, partition=draw.randrange(3))
    if draw.random() < 0.2:
        return [at("power-cut"), *ceremonies.procedure(draw, region, "recovery")]
    waits = [at("wait", argument=draw.choice(["1", "4"]))] * draw.randrange(2)
    return [at(draw.choice(list(_FAULTS))), *waits, at("repair")]


def interrupt(draw: Random, steps: list[Step]) -> list[Step]:
    """Make a fault strike after the first or second commit of a procedure's last step."""
    *before, last = steps
    at = partial(Step, region=last.region, partition=last.partition)
    fault = at(f"{draw.choice(list(_FAULTS))}-after-commit", argument=draw.choice("112"))
    return [*before, fault, last, at("repair")]


def _pause(node: Node) -> None:
    node.scheduler.pause(node.machine)
    node.scheduler.sleep(0)


def _isolate(node: Node) -> None:
    node.is_isolated = True


_FAULTS = {"kill": Node.kill, "pause": _pause, "isolate": _isolate}


def _strike(fault: str, _world: World, node: Node, _: str) -> None:
    if node.machine is None:
        raise Skipped
    _FAULTS[fault](node)


def _arm(fault: str, world: World, node: Node, commits: str) -> str:
    def strike() -> None:
        world.counts[f"ok: {fault}-after-commit"] += 1
        _FAULTS[fault](node)

    node.after_commits = [*[lambda: None] * (int(commits) - 1), strike]
    return "arm a fault"


def power_cut(world: World, node: Node, _: str) -> None:
    for each in node.pool.nodes:
        each.kill()
    for each in node.pool.nodes:
        each.start()
    world.wait(lambda: all(each.serves or each.state == "LOCKED" for each in node.pool.nodes), 5)


def repair(world: World, node: Node, _: str = "") -> None:
    node.after_commits.clear()
    node.is_isolated = False
    node.start()
    world.scheduler.resume(node.machine)


def wait(world: World, _node: Node, seconds: str) -> None:
    world.scheduler.sleep(float(seconds))


STEPS = {
    **{fault: partial(_strike, fault) for fault in _FAULTS},
    **{f"{fault}-after-commit": partial(_arm, fault) for fault in _FAULTS},
    "power-cut": power_cut,
    "repair": repair,
    "wait": wait,
}
