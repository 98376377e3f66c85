"""Runs one history: performs its steps, removes the faults, and checks the guarantees."""

from __future__ import annotations

import random
from collections import Counter
from collections.abc import Callable
from contextlib import suppress
from functools import partial

from fabric_controller.work import Verb
from hsm_pool.errors import MHSMError
from tests.simulation import stand_ins
from tests.simulation.operators import effects
from tests.simulation.operators.environment import DISKS
from tests.simulation.operators.history import OPTIONS, History, Step
from tests.simulation.operators.pool import Layout, Pool
from tests.simulation.operators.steps import (
    backups,
    ceremonies,
    disks,
    faults,
    keys,
    maintenance,
    regions,
    salvage,
)
from tests.simulation.operators.world import Skipped, World
from tests.simulation.scheduler import Machine, Scheduler

STEPS = backups.STEPS | ceremonies.STEPS | faults.STEPS | keys.STEPS | maintenance.STEPS | regions.STEPS
_PATIENCE_SECONDS = 4.5
"""After this long, the next step starts although the previous one is still in progress."""


class Run:
    def __init__(self, history: History, layouts: dict[str, Layout], trace: Callable[[str], None]) -> None:
        random.seed(history.seed)
        self._history = history
        self._trace = trace
        self._scheduler = Scheduler(history.seed)
        stand_ins.use(self._scheduler)
        DISKS.use(self._scheduler)
        self._machine = Machine("operators")
        options = {name: OPTIONS[name] for name in history.options}
        self._world = World(layouts, self._scheduler, options | {"sealing": history.sealing})
        self._started = 0
        self._finished = 0
        self._known_keys: dict[tuple[str, int], bytes] = {}

    def run(self) -> Counter[str]:
        self._scheduler.run(self._scheduler.spawn(self._machine, self._run, "history"), 3000)
        return self._world.counts

    def _run(self) -> None:
        world = self._world
        self._scheduler.sleep(0.02)
        if self._history.start != "new":
            self._return_to_service(world.primary)
        if self._history.start == "extended":
            regions.extend(world)
            regions.converge(world)
        for step in self._history.steps:
            if step.region in world.regions:
                done = stand_ins.Event()
                self._scheduler.spawn(self._machine, partial(self._perform, step, done), step.kind)
                done.wait(0.002 if step.overlaps else _PATIENCE_SECONDS)
        self._remove_faults()
        self._trace(f"{self._scheduler.now:8.3f} the faults are removed")
        for pool in world.regions.values():
            effects.check_keyrings(pool, self._known_keys)
        ceremonies.check(world)
        source = self._scheduler.draw.choice(list(world.regions.values()))
        if world.link is None and self._scheduler.draw.random() < 0.3:
            maintenance.raise_floor(world, source)
        denied = disks.denied_requests(world, source)
        newest = source.store.sequence  # the next check recovers the deleted keys
        keys.check(world)
        backups.check(world)
        disks.check(world, source, newest, denied)
        salvage.check(world, source, newest)

    def _perform(self, step: Step, done: stand_ins.Event) -> None:
        world = self._world
        pool = world.regions[step.region]
        sequence = pool.store.sequence
        finished = self._finished
        # A partition may still work on a request whose caller has given up.
        is_quiet = not any(node.is_busy for node in pool.nodes)
        self._started += 1
        detail: object = ""
        try:
            outcome = f"ok: {STEPS[step.kind](world, pool.nodes[step.partition], step.argument) or step.kind}"
        except Skipped as reason:
            outcome = f"skipped: {step.kind}"
            detail = reason
        except MHSMError as error:
            outcome = f"{'rejected' if error.definite else 'unknown'}: {step.kind}"
            detail = error
            was_alone = is_quiet and self._started == finished + 1
            if error.definite and was_alone and effects.check_unchanged(pool, sequence):
                world.counts["checked: rejected step changed nothing"] += 1
        self._trace(f"{self._scheduler.now:8.3f} {step} -> {outcome} {detail}")
        world.counts[outcome] += 1
        effects.check_keyrings(pool, self._known_keys)
        self._finished += 1
        done.set()

    def _remove_faults(self) -> None:
        world = self._world

        def is_idle() -> bool:
            nodes = [node for pool in world.regions.values() for node in pool.nodes]
            for node in nodes:
                faults.repair(world, node)
            return self._started == self._finished and not any(node.is_busy for node in nodes)

        assert world.wait(is_idle, 200), "a step does not end"
        self._scheduler.sleep(0.2)  # a process may be about to restart
        for pool in world.regions.values():
            if pool is world.primary or pool.store.headers:
                self._return_to_service(pool)
                maintenance.remove_faulty_images(world, pool)
                assert world.wait(pool.serves), f"a partition does not serve: {pool}"
        backups.end_restore(world, world.primary.nodes[0])
        if world.link:
            regions.converge(world)

    def _return_to_service(self, pool: Pool) -> None:
        """Do what the manual tells an operator to do in each state, except for a quarantine."""
        world = self._world

        def is_back() -> bool:
            maintenance.finish_replacements(world, pool)
            if not pool.store.headers:
                ceremonies.perform(world, pool.nodes[0], "activation")
            for node in pool.nodes:
                with suppress(MHSMError):
                    if node.state == "LOCKED" and not any(each.serves for each in pool.nodes):
                        ceremonies.perform(world, node, "recovery")
                    elif node.state == "DRAINED":
                        maintenance.command(Verb.RESUME, world, node)
                    elif pool.store.headers[-1].unconfirmed:
                        ceremonies.confirm_download(node)
            return all(node.serves or node.state == "QUARANTINED" for node in pool.nodes)

        assert world.wait(is_back), f"a pool does not return to service: {pool}"
