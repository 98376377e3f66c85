"""What users do in each state, and how the outcomes are observed."""

from __future__ import annotations

import json
import shlex
import shutil
import tempfile
from collections import Counter
from collections.abc import Collection, Iterable, Iterator
from pathlib import Path
from typing import NamedTuple

import click

from fabric_controller.cli import cli as fabric_group
from hsm_pool.cli.main import mhsm as mhsm_group
from tests.integration.cli import outage_table
from tests.upgrade.faults.states import STATES, site_in
from tests.upgrade.released import Program

_DIRECTORY = Path(__file__).parent
_SCRIPTS = {"program": "user_programs:main", "fixtures": "user_programs:fixtures"}
_USERS = (
    "mhsm run -- true",
    "mhsm run --as alice -- true",
    "mhsm env",
    "mhsm env --proxy",
    "mhsm token --as alice --output alice.token",
    *(f"program sdk {call}" for call in ("sign-in", "get", "sign", "create")),
    *(
        f"program {client} {call}"
        for client in ("Pool", "AsyncPool")
        for call in ("get", "sign", "sign-dated", "create", "burst")
    ),
    "fixtures managed_hsm",
    "fixtures key_vault",
)
_READS = (
    *(f"mhsm key {command} signer" for command in ("show", "versions", "rotation-policy show")),
    "mhsm key list",
    "mhsm key list-deleted",
    "mhsm vault list",
    "mhsm region status",
)
"""The table has the other commands that only read."""
_WAITING = ("fixtures calls", "mhsm payment send NC")
"""These actions wait a minute for a paused partition, and change nothing. They run beside the others."""
_OUTAGE_TIMEOUT_SECONDS = "4"


class Outcome(NamedTuple):
    result: str
    """"ok", or the exit code, the error's reason, and whether the failure is definite."""
    errors: str = ""
    """The end of standard error. It is not compared."""


def phases(state_name: str) -> list[list[list[str]]]:
    """Return a state's actions: phases run in order, and the chains of actions in a phase concurrently."""
    state = STATES[state_name]
    values = {"down": state.down, "last": 2, "case": "case"}
    users = list(_USERS)
    if state_name == "healthy":  # its teardown waits until all partitions serve
        users.append("fixtures chaos")
    if state.steps:  # they would double the duration of the other states
        users += ["fixtures calls", *_READS]
    table = [step.line.format(**values) for step in state.steps]
    last = [step.line.format(**values) for step in state.last_steps]
    table.append("fixtures controls")  # it resets the pool
    seen: Counter[str] = Counter()
    users, table, last = (list(_numbered(lines, seen)) for lines in (users, table, last))
    chains: dict[str, list[str]] = {}
    for name in users + table:
        if name.startswith(_WAITING) and not state.before_each:
            chain = name
        elif not state.waits:
            chain = ""
        else:
            chain = name if name in users else _subject(name)
        chains.setdefault(chain, []).append(name)
    return [list(chains.values()), [last]]


def _numbered(lines: Iterable[str], seen: Counter[str]) -> Iterator[str]:
    """Make repeated lines distinct, with a comment."""
    for line in lines:
        seen[line] += 1
        yield line if seen[line] == 1 else f"{line} #{seen[line]}"


def _subject(line: str) -> str:
    """Return the same text for steps that use each other's files or objects."""
    program, group, *_ = line.split()
    if program == "mhsm-fabric" or group in {"fabric", "firmware"}:
        return "fabric"
    if group == "security-domain":  # no ceremony can start
        return line
    return {"pkcs11": "client", "events": "vault"}.get(group, group)


def _words(line: str, *, waits: bool, first_machine: Path) -> list[str]:
    """Return an action's arguments. A command prints its error as JSON, and gives up early in an outage."""
    words = shlex.split(line, comments=True)
    command = {"mhsm": mhsm_group, "mhsm-fabric": fabric_group}.get(words[0])
    if command is None:
        return words
    for word in words[1:]:
        if isinstance(command, click.Group):
            command = command.get_command(click.Context(command), word)
    options = {option for parameter in command.params for option in parameter.opts}
    if "--json" in options and "--json" not in words:
        words.append("--json")
    if "--timeout" in options and waits:
        words += ["--timeout", _OUTAGE_TIMEOUT_SECONDS]
    if words[0] == "mhsm-fabric":
        words += ["--data-dir", str(first_machine)]
    return words


def _selected(chains: list[list[str]], only: Collection[str]) -> list[list[str]]:
    selected = ([name for name in chain if not only or name in only] for chain in chains)
    return [chain for chain in selected if chain]


def observe(program: Program, state_name: str, only: Collection[str] = ()) -> dict[str, Outcome]:
    """Put a new pool of this version into a state, and return the outcome of each action, or of ``only``."""
    state = STATES[state_name]
    with (
        tempfile.TemporaryDirectory(prefix="mhsm-faults-") as home,
        site_in(state, program, Path(home)) as site,
    ):
        outage_table.write_inputs(site.home, outage_table.officers_in(site.home))
        shutil.copy(_DIRECTORY / "fixture_suite.py", home)

        def action(name: str) -> tuple[str, list[str]]:
            return name, _words(name, waits=state.waits, first_machine=site.machines[0].directory)

        given = {
            "scripts": program.scripts | _SCRIPTS,
            "environment": {"MHSM_DATA_DIR": str(site.pool.directory), "XDG_STATE_HOME": home},
            "before_each": [line.split() for line in state.before_each],
            "phases": [
                [[action(name) for name in chain] for chain in _selected(chains, only)]
                for chains in phases(state_name)
            ],
        }
        printed = program.python(str(_DIRECTORY / "runner.py"), directory=site.home, given=json.dumps(given))
    outcomes = {name: Outcome(**outcome) for name, outcome in json.loads(printed).items()}
    assert outcomes.keys() >= set(only), "no such action in this state"
    return outcomes
