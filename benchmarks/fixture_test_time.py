"""Compares the time of a test that reads one secret with ``key_vault.credential`` to an earlier commit's.

``python -m benchmarks.fixture_test_time --against COMMIT``

Each round runs pytest once for each version. A test's time includes its setup and its teardown.
"""

from __future__ import annotations

import json
import sys
import tempfile
from functools import partial
from pathlib import Path
from statistics import median
from xml.etree import ElementTree as ET

import click

from benchmarks import earlier, pytest_session
from benchmarks.summaries import alternate, summary

_RATIO_MAX = 1.1
_ROOT = Path(__file__).resolve().parent.parent


def _milliseconds_per_test(tree: Path, project: Path, tests: int, *, proxy: bool) -> float:
    """Return the median, without the first and the last test, which start and stop the pool."""
    click.echo(f"running {tests} tests with {tree}", err=True)
    report = pytest_session.run(tree, project, tests + 2, proxy=proxy)
    cases = list(ET.parse(report).iter("testcase"))  # noqa: S314 - pytest wrote it
    return 1000 * median(float(case.attrib["time"]) for case in cases[1:-1])


@click.command(help=__doc__)
@click.option("--against", metavar="COMMIT", required=True)
@click.option("--tests", type=click.IntRange(1), default=30, show_default=True)
@click.option("--repeats", type=click.IntRange(1), default=3, show_default=True)
@click.option("--proxy", is_flag=True, help="Use production URLs, with the option mhsm_proxy.")
def main(against: str, tests: int, repeats: int, proxy: bool) -> None:
    with tempfile.TemporaryDirectory(prefix="mhsm-benchmark-") as name:
        project = Path(name)
        project.chmod(0o755)  # the pool's processes may run as other users
        tree = earlier.unpack(against, project / "tree")
        measure = partial(_milliseconds_per_test, project=project, tests=tests, proxy=proxy)
        rounds = alternate(partial(measure, _ROOT), partial(measure, tree), repeats)
    ratio = summary([now / before for now, before in rounds], 3)
    result = {
        "milliseconds": summary([now for now, _ in rounds]),
        "earlier_milliseconds": summary([before for _, before in rounds]),
        "ratio": ratio,
        "target": _RATIO_MAX,
    }
    click.echo(json.dumps(result, indent=2))
    sys.exit(int(ratio["median"] > _RATIO_MAX))


if __name__ == "__main__":
    main()
