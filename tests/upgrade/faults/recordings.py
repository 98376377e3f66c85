"""The recorded outcomes of the releases. ``python -m tests.upgrade.faults.recordings`` adds to them."""

from __future__ import annotations

import json
import os
import tempfile
import time
from pathlib import Path

import click

from tests.upgrade.faults.actions import observe
from tests.upgrade.faults.states import STATES
from tests.upgrade.released import RELEASES, ROOT, Release, unpack

_DIRECTORY = Path(__file__).with_name("recorded")
_BY_VERSION = {release.version: release for release in RELEASES if release.version}

Results = dict[str, list[str]]
"""The results that a release has given for each action of a state."""


def recorded_releases() -> list[Release]:
    return [release for release in _BY_VERSION.values() if _path(release).exists()]


def read(release: Release) -> dict[str, Results]:
    """Return the results of a release by state."""
    path = _path(release)
    return json.loads(path.read_text()) if path.exists() else {}


def _path(release: Release) -> Path:
    return _DIRECTORY / f"{release.version}.json"


def _write(release: Release, recording: dict[str, Results]) -> None:
    """Write one line for each action, so that a diff of two releases shows how their behaviour differs."""
    blocks = []
    for state, results in sorted(recording.items()):
        lines = [f"  {json.dumps(action)}: {json.dumps(each)}" for action, each in sorted(results.items())]
        blocks.append(f"{json.dumps(state)}: {{\n" + ",\n".join(lines) + "\n}")
    _path(release).write_text("{\n" + ",\n".join(blocks) + "\n}\n")


@click.command()
@click.argument("version", type=click.Choice(list(_BY_VERSION)))
@click.argument("states", nargs=-1, type=click.Choice(list(STATES)), metavar="[STATE]...")
def main(version: str, states: tuple[str, ...]) -> None:
    """Run a release once in each STATE, or in all states, and add its results to those already recorded."""
    release = _BY_VERSION[version]
    # Use the environment of the tests, which tests/conftest.py sets.
    for name in [name for name in os.environ if name.startswith("MHSM_")]:
        del os.environ[name]
    os.environ["PATH"] += f":{ROOT / '.etcd'}"
    with tempfile.TemporaryDirectory() as directory:
        program = unpack(release, Path(directory))
        for state in states or STATES:
            start = time.monotonic()
            outcomes = observe(program, state)
            recording = read(release)
            earlier = recording.get(state, {})
            recording[state] = {
                action: sorted({*earlier.get(action, ()), outcome.result})
                for action, outcome in outcomes.items()
            }
            _write(release, recording)
            click.echo(f"{version} {state}: {len(outcomes)} actions in {time.monotonic() - start:.0f} s")


if __name__ == "__main__":
    main()
