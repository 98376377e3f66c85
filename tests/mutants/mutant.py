"""Mutants: source changes that each remove one guarantee, and the tests that must detect them.

A mutant is applied to a copy of the tree; the shipped code has no switch that weakens it. Each module of this
package whose name ends in ``_mutants`` lists the mutants of one topic in a tuple ``MUTANTS``.
"""

from __future__ import annotations

import importlib
from dataclasses import dataclass
from pathlib import Path


@dataclass(frozen=True, slots=True)
class Mutant:
    """Replaces the text ``old``, which must occur exactly once in ``file``, with ``new``.

    ``elsewhere`` lists further (file, old, new) replacements. ``fails_with`` is a regular expression for the
    error that the test must fail with, if that is not one of its own assertions.
    """

    name: str
    guarantee: str
    file: str
    old: str
    new: str
    tests: tuple[str, ...]
    elsewhere: tuple[tuple[str, str, str], ...] = ()
    fails_with: str = ""

    @property
    def changes(self) -> tuple[tuple[str, str, str], ...]:
        """All replacements, as (file, old text, new text)."""
        return ((self.file, self.old, self.new), *self.elsewhere)


def all_mutants() -> tuple[Mutant, ...]:
    """Return the mutants of every topic."""
    names = sorted(
        file.stem for file in Path(__file__).parent.glob("*_mutants.py") if file.stem[:5] != "test_"
    )
    modules = [importlib.import_module(f"{__package__}.{name}") for name in names]
    return tuple(mutant for module in modules for mutant in module.MUTANTS)
