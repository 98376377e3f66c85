"""Generates a history by interleaving the steps of several operators' procedures."""

from __future__ import annotations

from dataclasses import replace
from random import Random

from tests.simulation.operators.history import OPTIONS, History, Step
from tests.simulation.operators.steps import backups, ceremonies, faults, keys, maintenance, regions

_TOPICS = (ceremonies, keys, backups, faults, maintenance, regions)


def generate(seed: int) -> History:
    draw = Random(seed)
    (start,) = draw.choices(["new", "active", "extended"], (1, 3, 6))
    names = ["primary", "extension"] if start == "extended" else ["primary"]
    # Uneven weights make some histories dense in one or two topics, which rare combinations need.
    weights = {topic: draw.choice([0, 1, 4]) for topic in _TOPICS}
    weights[keys] = draw.choice([1, 2, 4])
    steps: list[Step] = []
    procedures: list[list[Step]] = []
    if start == "new":
        purposes = draw.choices(["activation", "azure"], k=3)
        rivals = [
            _sometimes_interrupted(draw, ceremonies.procedure(draw, "primary", each)) for each in purposes
        ]
        steps += [*_interleave(draw, rivals), Step("wait", argument="1")]
    steps += [step for name in keys.NAMES for step in keys.creation(draw, "primary", name)]
    if start == "extended":
        steps.append(Step("synchronize"))
        if draw.random() < 0.35:
            procedures.append(regions.conflicts(draw))
    elif draw.random() < 0.2:
        procedures.append([Step("extend"), Step("deliver"), Step("synchronize")])
    else:
        weights[regions] = 0
    if draw.random() < 0.4:
        canary, rest = maintenance.patch_procedure(draw, draw.choice(names))
        alone = draw.choice([0, len(canary), len(canary)])
        steps += canary[:alone]
        procedures.append(canary[alone:] + rest)
        if start == "extended":
            procedures.append(regions.traffic(draw, canary[0].region))
    for topic in draw.choices(_TOPICS, list(weights.values()), k=draw.randint(3, 9)):
        region = draw.choice(names)
        if topic is ceremonies and draw.random() < 0.7:  # the extension rejects most ceremonies
            region = "primary"
        procedure = topic.procedure(draw, region)
        if weights[faults] and topic is not faults:
            procedure = _sometimes_interrupted(draw, procedure)
        procedures.append(procedure)
    steps += _interleave(draw, procedures)
    sealing = draw.choice(["platform", "none"])
    options = tuple(name for name in OPTIONS if draw.random() < 0.25)
    return History(seed, start, sealing, tuple(steps), options)


def _sometimes_interrupted(draw: Random, procedure: list[Step]) -> list[Step]:
    return faults.interrupt(draw, procedure) if draw.random() < 0.25 else procedure


def _interleave(draw: Random, procedures: list[list[Step]]) -> list[Step]:
    concurrency = draw.randint(2, 4)
    overlap = draw.choice([0, 0, 0.5])
    steps: list[Step] = []
    previous = None
    while procedures := [each for each in procedures if each]:
        procedure = draw.choice(procedures[:concurrency])
        if steps and procedure is not previous and draw.random() < overlap:
            steps[-1] = replace(steps[-1], overlaps=True)
        steps.append(procedure.pop(0))
        previous = procedure
    return steps
