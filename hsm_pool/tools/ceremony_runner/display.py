"""Displays a ceremony plan and its steps.

Participants read the text aloud, so it is shown exactly as written, without wrapping its lines.
"""

from __future__ import annotations

from collections.abc import Mapping

from rich.console import Console

from hsm_pool.client.command_lines import join
from hsm_pool.tools.ceremony_runner.plan import Plan, Step


def show(console: Console, *lines: str) -> None:
    """Print ``lines`` to the console without wrapping or colouring them."""
    for line in lines:
        console.out(line, highlight=False)


def show_plan(console: Console, plan: Plan) -> None:
    """Show the plan's title, purpose and digest.

    The digest is also shown as words, which participants read aloud to confirm that they have the same plan.
    """
    lines = (plan.title, plan.purpose, f"plan: SHA-256 {plan.digest}", f"      words   {plan.words}")
    show(console, *lines)


def show_parameters(console: Console, plan: Plan, values: Mapping[str, str]) -> None:
    lines = [f"  {entry.name}: {values.get(entry.name, '?')}  ({entry.prompt})" for entry in plan.parameters]
    show(console, "\nParameters", *lines)


def show_step(console: Console, number: int, steps: int, step: Step) -> None:
    lines = [f"\nStep {number} of {steps} - {step.actor}", f"  {step.action}"]
    lines.append(f"  $ {join(step.command)}" if step.command else "  (manual check: no command)")
    if step.command and step.exit_code:
        lines.append(f"  exit code: {step.exit_code}")
    lines.append(f"  expected: {step.expected}")
    lines += [f"  hashed before: {path}" for path in step.inputs]
    lines += [f"  hashed after: {path}" for path in step.outputs]
    show(console, *lines)
