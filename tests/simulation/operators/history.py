"""A history, its text form, and how a failing one is shortened."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace

OPTIONS = {"purge_protection": True, "recoverable_days": 7, "keys_max": 2, "audit_failure": "continue"}
"""Partition settings, each with a value other than its default."""


@dataclass(frozen=True)
class Step:
    """For example ``disable extension/2 orders``. After a final ``&``, the next step starts at once."""

    kind: str
    region: str = "primary"
    partition: int = 0
    argument: str = ""
    overlaps: bool = False

    def __str__(self) -> str:
        words = (self.kind, f"{self.region}/{self.partition}", self.argument, "&" * self.overlaps)
        return " ".join(filter(None, words))

    @staticmethod
    def parse(line: str) -> Step:
        kind, target, *argument = line.removesuffix("&").split()
        region, partition = target.split("/")
        return Step(kind, region, int(partition), "".join(argument), line.endswith("&"))


@dataclass(frozen=True)
class History:
    seed: int
    """Decides the latencies and the order of threads."""
    start: str
    """The pool before the first step: "new", "active" or "extended"."""
    sealing: str
    steps: tuple[Step, ...]
    options: tuple[str, ...] = ()
    """The names of the :data:`OPTIONS` with which the pools are created."""

    def __str__(self) -> str:
        first = f"seed={self.seed} start={self.start} sealing={self.sealing}"
        if self.options:
            first += f" options={','.join(self.options)}"
        return "\n".join([first, *(f"  {step}" for step in self.steps)])

    @staticmethod
    def parse(text: str) -> History:
        first, *steps = (line.strip() for line in text.strip().splitlines() if not line.startswith("#"))
        seed, start, sealing, *options = (word.partition("=")[2] for word in first.split())
        names = tuple(options[0].split(",")) if options else ()
        return History(int(seed), start, sealing, tuple(map(Step.parse, steps)), names)


def shrink(history: History, fails: Callable[[History], bool]) -> History:
    """Remove whole kinds of steps and then ever shorter runs, until no single step can be removed."""

    def keep_if_failing(steps: tuple[Step, ...]) -> None:
        nonlocal history
        candidate = replace(history, steps=steps)
        if candidate != history and fails(candidate):
            history = candidate

    keep_if_failing(tuple(replace(step, overlaps=False) for step in history.steps))
    for kind in sorted({step.kind for step in history.steps}):
        keep_if_failing(tuple(step for step in history.steps if step.kind != kind))
    size = 4
    while True:
        before = history
        for first in reversed(range(0, len(history.steps), size)):
            keep_if_failing(history.steps[:first] + history.steps[first + size :])
        if size == 1 and history == before:
            return history
        size = max(1, size // 2)
