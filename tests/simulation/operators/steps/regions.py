"""The link between the regions. Its messages are delayed for as long as no step runs it."""

from __future__ import annotations

from random import Random

from hsm_pool.cloud.region_link import LinkFailed, RegionLink
from mhsm.region.v1.region_pb2 import REGION_PHASE_SERVING
from tests.simulation.operators import images
from tests.simulation.operators.history import Step
from tests.simulation.operators.pool import Pool
from tests.simulation.operators.steps import keys
from tests.simulation.operators.world import Skipped, World

_REGIONS = ("primary", "extension")


def procedure(draw: Random, _region: str) -> list[Step]:
    return [Step(draw.choice(["deliver", "deliver", "synchronize"])) for _ in range(draw.randint(1, 4))]


def conflicts(draw: Random) -> list[Step]:
    """Both regions change the same keys while the link is delayed."""
    names = [f"{name}-{number}" for name in keys.NAMES for number in (1, 2)]
    steps = [step for name in names for step in keys.creation(draw, draw.choice(_REGIONS), name)]
    steps.append(Step("synchronize"))
    for name in names:
        (changes,) = draw.choices([keys.update_and_deletion, keys.procedure], (3, 1))
        for region in draw.sample(_REGIONS, 2):
            steps += changes(draw, region, name)
    return steps


def traffic(draw: Random, region: str) -> list[Step]:
    """The link runs after each change, and so reaches each partition with something to carry."""
    steps = []
    for number in (3, 4):
        name = f"{images.AFFECTED}-{number}"
        steps += keys.creation(draw, region, name)
        steps += keys.procedure(draw, draw.choice(_REGIONS), name) * draw.randrange(2)
    return [each for step in steps for each in (step, Step("deliver"))]


def extend(world: World, *_: object) -> None:
    if world.link:
        raise Skipped
    extension = world.new_pool("extension")
    world.regions["extension"] = extension
    extension.pin(world.primary)
    world.primary.pin(extension)
    endpoints = ([node.settings.client_endpoint for node in pool.nodes] for pool in world.regions.values())
    world.link = RegionLink(*endpoints, (extension.directory / "link/link.crt").read_bytes())


def _step(world: World) -> bool:
    if world.link is None:
        raise Skipped
    try:
        with world.link_lock, world.ledger.delivery():
            return world.link.step()
    except LinkFailed as failure:
        raise Skipped(failure) from None


def deliver(world: World, *_: object) -> None:
    """Carry one message each way, or a handover. The extension's response waits for the next step."""
    _step(world)


def synchronize(world: World, *_: object) -> None:
    """Run the link until it reports, in one round for each partition, that nothing is outstanding."""
    began = world.scheduler.tick()
    is_healthy = all(_is_healthy(pool) for pool in world.regions.values())
    quiet_rounds = 0
    for _round in range(12):
        progressed = _step(world)
        first, second = world.link.statuses
        is_level = (first.era, first.due, second.due) == (second.era, second.received, first.received)
        quiet_rounds += 1
        if progressed or not is_level or not first.phase == second.phase == REGION_PHASE_SERVING:
            quiet_rounds = 0
        if quiet_rounds == 3:
            if is_healthy:  # otherwise every status may have come from an outdated partition
                world.ledger.note_synchronized(began)
            return
    raise Skipped(world.link.statuses)


def _is_healthy(pool: Pool) -> bool:
    return any(node.serves and not node.machine.paused for node in pool.nodes)


def converge(world: World) -> None:
    obstacles = []

    def has_converged() -> bool:
        try:
            synchronize(world)
        except Skipped as obstacle:
            obstacles.append(obstacle)
            return False
        return world.regions["extension"].serves()

    assert world.wait(has_converged, 20), f"the regions do not converge: {obstacles[-1:]}"


STEPS = {"extend": extend, "deliver": deliver, "synchronize": synchronize}
