"""Disables each check in turn, and runs the test that needs it: ``python -m tests.mutants.checks``.

The exit code is 1 if a mutant survives without a reason, or if a listed check no longer exists.
"""

from __future__ import annotations

import argparse
import functools
import json
import random
import re
import sys
from contextlib import redirect_stdout
from pathlib import Path

from tests.mutants.checks import ledger, rules, search
from tests.mutants.checks.rules import Check
from tests.mutants.checks.runner import Runner


def _parse_arguments() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument(
        "sources", nargs="*", metavar="SOURCE", help="only the checks in these files or folders"
    )
    mode = parser.add_mutually_exclusive_group()
    mode.add_argument("--sample", type=int, metavar="N", help="run only N of the mutants that have a test")
    mode.add_argument(
        "--find",
        nargs="+",
        metavar="TESTS",
        help="search these tests for the unlisted checks, and update the list",
    )
    parser.add_argument("--seed", type=int, default=2026, help="chooses the sample")
    parser.add_argument("--json", action="store_true", help="print one JSON object")
    return parser.parse_args()


def _find(modules: list[rules.Module], checks: list[Check], paths: list[str]) -> set[Check]:
    found = set()

    def work(runner: Runner) -> None:
        for check, test in search.find_tests(runner, checks):
            print(f"killed: {check}", flush=True)
            found.add(check)
            ledger.set_test(check, test)

    if checks:
        Runner(work).start(_containing(modules, checks), paths)
    return found


def _verify(modules: list[rules.Module], checks: list[Check], killed: dict[Check, str]) -> set[Check]:
    confirmed = set()

    def work(runner: Runner) -> None:
        for number, check in enumerate(checks, start=1):
            if runner.kills(killed[check], check):
                confirmed.add(check)
            print(
                f"{number}/{len(checks)} {'killed' if check in confirmed else 'SURVIVES'}: {check}",
                flush=True,
            )

    if files := sorted({killed[check].partition("::")[0] for check in checks}):
        Runner(work).start(_containing(modules, checks), files)
    return confirmed


def _containing(modules: list[rules.Module], checks: list[Check]) -> list[rules.Module]:
    return [module for module in modules if module.lines.keys() & checks]


@functools.cache
def _test_names(file: Path) -> set[str]:
    return set(re.findall(r"\b[Tt]est\w+", file.read_text())) if file.exists() else set()


def _exists(test: str) -> bool:
    file, name, *_ = test.partition("[")[0].split("::")
    return name in _test_names(Path(file))


def main() -> int:
    arguments = _parse_arguments()

    def is_selected(file: str) -> bool:
        return any(map(Path(file).is_relative_to, arguments.sources or ["."]))

    modules = [rules.Module(Path.cwd(), file) for file in filter(is_selected, rules.source_files(Path.cwd()))]
    lines = {check: line for module in modules for check, line in module.lines.items()}
    checks = list(lines)
    for source in arguments.sources or ["."]:
        if not any(Path(check.file).is_relative_to(source) for check in checks):
            sys.exit(f"{source} has no checks; use a relative path in the repository's root")
    kept = {each for each, reason in ledger.read(ledger.KEPT).items() if is_selected(each.file) and reason}
    recorded = {each: test for each, test in ledger.read(ledger.KILLED).items() if is_selected(each.file)}
    killed = {each: test for each, test in recorded.items() if _exists(test)}
    unlisted = [check for check in checks if check not in killed and check not in kept]
    listed = [check for check in checks if check in killed and check not in kept]
    with redirect_stdout(sys.stderr):
        if arguments.find:
            chosen = []
            for check in recorded.keys() - listed:
                ledger.set_test(check, None)
                del recorded[check]
            confirmed = _find(modules, unlisted, arguments.find)
        else:
            chosen = listed
            if arguments.sample is not None:
                chosen = random.Random(arguments.seed).sample(listed, min(arguments.sample, len(listed)))
            confirmed = _verify(modules, chosen, killed)
    survivors = [
        f"{each.file}:{lines[each]}: {each.name}" for each in unlisted + chosen if each not in confirmed
    ]
    outdated = sorted(str(check) for check in (kept | recorded.keys()) - lines.keys())
    counts = {
        "mutants": len(checks),
        "killed": len(confirmed),
        "kept_with_a_reason": len(kept & set(checks)),
        "not_run": len(listed) - len(chosen),
    }
    if arguments.json:
        print(json.dumps(counts | {"survivors": survivors, "outdated": outdated}))
    else:
        _print_report(counts, survivors, outdated)
    return 1 if survivors or outdated else 0


def _print_report(counts: dict[str, int], survivors: list[str], outdated: list[str]) -> None:
    for check in survivors:
        print(f"survives: {check}")
    for check in outdated:
        print(f"no longer exists: {check}")
    for name, count in (counts | {"survivors": len(survivors)}).items():
        print(f"{count:5} {name.replace('_', ' ')}")
    if survivors or outdated:
        print("See tests/mutants/checks/README.md.")


if __name__ == "__main__":
    sys.exit(main())
