"""Reports the faults that a test or an operator holds on purpose."""

from __future__ import annotations

from collections.abc import Iterator

from hsm_pool.client.command_lines import words
from hsm_pool.common.held_faults import Action
from hsm_pool.status.findings import Code, Effect, Finding, Step
from hsm_pool.status.observations import Observations


def check(observed: Observations) -> Iterator[Finding]:
    for hold in observed.holds:
        effect = Effect.SIGN_IN_FAILS if "token_issuer" in hold.parts else observed.node_effect
        node = hold.nodes[0] if len(hold.nodes) == 1 else None
        yield _finding(str(hold), effect, node, observed.local_machine)
    listed = {node for hold in observed.holds if hold.action is Action.ISOLATE for node in hold.nodes}
    for row in observed.rows:
        if row.isolated and row.index not in listed:  # it is held on another machine
            name = f"isolate-partition at partition {row.index}"
            yield _finding(name, observed.node_effect, row.index, observed.machine_of(row.index))


def _finding(name: str, effect: Effect, node: int | None, machine: int | None) -> Finding:
    release = Step(words("mhsm fault release"), machine=machine, manual=None)
    return Finding(Code.FAULT_HELD, f"held fault: {name}", effect, node, (release,))
