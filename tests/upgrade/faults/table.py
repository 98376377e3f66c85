"""The expected outcomes in each state. ``python -m tests.upgrade.faults.table`` records them."""

from __future__ import annotations

import json
import os
from pathlib import Path

import click

from tests.upgrade.faults.actions import observe
from tests.upgrade.faults.states import STATES
from tests.upgrade.released import CURRENT, ROOT

_FILE = Path(__file__).with_name("outcomes.json")


def read() -> dict[str, dict[str, str]]:
    """Return the result of each action, by state."""
    return json.loads(_FILE.read_text())


@click.command()
@click.argument("states", nargs=-1, type=click.Choice(list(STATES)), metavar="[STATE]...")
def main(states: tuple[str, ...]) -> None:
    """Run the checkout once in each STATE, or in all states, and replace their results in the table."""
    # Use the environment of the tests, which tests/conftest.py sets.
    for name in [name for name in os.environ if name.startswith("MHSM_")]:
        del os.environ[name]
    os.environ["PATH"] += f":{ROOT / '.etcd'}"
    for state in states or STATES:
        results = {action: outcome.result for action, outcome in observe(CURRENT, state).items()}
        _FILE.write_text(json.dumps(read() | {state: results}, indent=1, sort_keys=True) + "\n")
        click.echo(f"{state}: {len(results)} actions")


if __name__ == "__main__":
    main()
