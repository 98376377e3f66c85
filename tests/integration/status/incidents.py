"""Puts a pool into one or two states, lets the scripted operator work, and checks the result."""

from __future__ import annotations

import json
import random
import sys
import tempfile
from pathlib import Path
from typing import NamedTuple

from hsm_pool.client.pool import Pool
from hsm_pool.errors import MHSMError
from hsm_pool.node import readiness
from hsm_pool.node.process_control.process_facts import supervisor_process_id
from tests.integration.status import sites
from tests.integration.status.scripted_operator import Ending, Operator, WrongAdvice, read_findings
from tests.integration.status.states import STATES, Stage
from tests.support.loopback_machines import ALL
from tests.support.running_pool import until


class Incident(NamedTuple):
    site: str
    attended: bool
    names: tuple[str, ...]

    @property
    def states(self):
        return [STATES[name] for name in self.names]

    def __str__(self):
        return f"{self.site}-{'attended' if self.attended else 'unattended'}-{'+'.join(self.names)}"


def singles():
    """A state that fits all four kinds of pool runs on two, which alternate. The pairs use all four."""
    found = []
    for number, state in enumerate(STATES.values()):
        fitting = [each for each in _all_singles() if each.names == (state.name,)]
        if len(fitting) == 4:
            fitting = [fitting[number % 2], fitting[3 - number % 2]]
        found += fitting
    return found


def _all_singles():
    return [
        Incident(site.__name__, attended, (state.name,))
        for state in STATES.values()
        for site in state.sites
        for attended in state.attended
    ]


def pairs():
    """Two damaged stores are left out, because etcd then has no majority, as in "two-disks-lost"."""
    combinable = [incident for incident in _all_singles() if incident.states[0].stage is not Stage.ALONE]
    found = []
    for first in combinable:
        for second in combinable:
            (one,), (other,) = first.states, second.states
            is_ordered = (one.stage, one.name) < (other.stage, other.name)
            can_follow = other.stage is not Stage.NEEDS_HEALTHY_POOL
            if (
                first[:2] == second[:2]
                and is_ordered
                and can_follow
                and not one.damages == other.damages == "store"
            ):
                found.append(first._replace(names=(one.name, other.name)))
    return found


def enter(incident, site, seed):
    """Start the pool and enter the states. Return the operator's tasks."""
    if incident.names != ("inactive",):
        site.start()
        site.create_key("latest")
    rng = random.Random(f"{seed} {incident}")
    tasks = {}
    for state in incident.states:
        for code, task in (state.enter(site, rng) or {}).items():
            tasks[code] = _both(tasks[code], task) if code in tasks else task
    return tasks


def _both(first, second):
    return lambda steps: first(steps) or second(steps)


def run(incident, site, seed):
    with site:
        tasks = enter(incident, site, seed)
        if len(incident.names) == 1:
            await_codes(site, incident.states[0])
            await_agreement(site)
        follow(incident, site, tasks)


def follow(incident, site, tasks):
    states = incident.states
    endings = set(states[0].endings)
    if sum(bool(state.damages) for state in states) > 1:  # on different nodes, neither can be replaced
        endings.add(Ending.BACKUP)
    operator = Operator(site, tasks, may_discard=any(state.may_discard for state in states))
    ending = operator.follow()
    if ending not in endings:
        raise WrongAdvice(f"the steps end in {ending.value}: {operator.actions}")
    for index in [None] if ending is Ending.BACKUP else ALL:
        with site.client(index) as client:
            assert {key.name.split("/")[1] for key in client.list_keys()} >= site.keys
    if ending is Ending.BACKUP:
        checked = site.run(f"mhsm backup check --from DIRECTORY --json --data-dir {site.operator}")
        assert json.loads(checked.stdout)["keys"] >= len(site.keys)


def await_codes(site, state):
    """On three machines, only the affected one sees its own processes and files."""
    shown = set()

    def are_shown():
        for machine in [None, *ALL] if site.has_machines else [None]:
            shown.update(finding["code"] for finding in read_findings(site, machine)["findings"])
            if shown >= set(state.codes.split()) - ({"NOT_SERVING"} if site.has_machines else set()):
                return True
        return False

    until(are_shown, 60, lambda: f"the findings {state.codes}, but only {shown}")


def await_agreement(site):
    """Wait until real calls, the readiness probe and the controller agree with the findings."""
    problems = []

    def agree():
        status = read_findings(site)
        problems[:] = list(_contradictions(site, status)) if "partitions" in status else []
        return not problems

    until(agree, 60, lambda: f"{problems}: {read_findings(site)['findings']}")


def _contradictions(site, status):
    effects = {finding["effect"] for finding in status["findings"]}
    is_failing = bool(effects & {"ALL_CALLS_FAIL", "WRITES_FAIL"})
    if (is_failing or "SOME_CALLS_FAIL" not in effects) and _can_write(site, is_failing) == is_failing:
        yield f"a write {'succeeds' if is_failing else 'fails'}"
    running = [index for index in ALL if supervisor_process_id(site.directory(index))]
    if not running:
        return
    is_ready = any(not readiness.problems(directory) for directory in set(map(site.directory, running)))
    if is_ready != any(row["fresh"] and not row["clock_disputed"] for row in status["partitions"]):
        yield f"the readiness probe says {'ready' if is_ready else 'not ready'}"
    advised = {" ".join(step["command"][:3]) for finding in status["findings"] for step in finding["steps"]}
    for line in site.fabric("mhsm-fabric status").stderr.splitlines():
        command = line.removeprefix("next: ").partition(" --data-dir")[0]
        if command.startswith(("mhsm-fabric replace", "mhsm-fabric rollback")) and command not in advised:
            yield f"only the controller advises {command}"


def _can_write(site, is_failing):
    try:
        with Pool.connect(site.operator, timeout_seconds=2 if is_failing else 20) as pool:
            pool.update_key("keys/first", tags={"probe": str(random.random())})
    except MHSMError:
        return False
    return True


def main(site_name, attended, seed, *names):
    """Run an incident that needs its own network namespace."""
    incident = Incident(site_name, attended == "True", names)
    with tempfile.TemporaryDirectory() as parent:
        Path(parent).chmod(0o755)
        run(
            incident,
            sites.prepared(Path(parent), getattr(sites, site_name), attended=incident.attended),
            seed,
        )


if __name__ == "__main__":
    main(*sys.argv[1:])
