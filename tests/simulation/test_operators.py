"""G1, G4, G5: no order of operators' actions loses a key or a backup, or spreads a failed image."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from tests.simulation.operators.history import History, Step, shrink
from tests.simulation.process import simulate

pytestmark = [pytest.mark.slow, pytest.mark.timeout(3000)]
CHUNK = 500
PURPOSES = ("activation", "recovery", "verification", "share-rotation", "new-generation")
FREQUENT = (
    *("create", "enable", "disable", "delete", "recover", "purge", "deliver", "synchronize"),
    *("finish-backup", "complete new-generation", "kill", "drain", "plan activate", "plan restart"),
)
RARE = (
    *(f"{verb} {purpose}" for verb in ("begin", "complete") for purpose in PURPOSES),
    *(f"{fault}-after-commit" for fault in ("kill", "pause", "isolate")),
    *("cancel new-generation", "azure-poll", "rotate-kek", "back-up-key", "commit-restore", "cancel-restore"),
    *("complete with --expires-in", "complete with --all-new-officers"),
    *("extend", "plan heal", "plan halt", "roll-back", "patch-canary misreading", "patch-all miswriting"),
)


def search(*arguments: object) -> str:
    done = simulate(*map(str, arguments), module="tests.simulation.operators")
    print(done.stdout)
    assert done.returncode == 0, f"{done.stdout[-4000:]}{done.stderr[-4000:]}"
    return done.stdout


def assert_succeeded(output: str, kinds: tuple[str, ...]) -> None:
    """A search whose steps are all rejected would pass, and prove nothing."""
    assert not set(kinds) - set(re.findall(r"\d+ ok: (.*)", output))
    assert "checked: rejected step changed nothing" in output
    assert "checked: backup restored in a new pool" in output
    for source in ("backup", "subset", "older copy", "lagging disk"):
        assert f"checked: an exception names the cause: {source}" in output
    for state in (
        "half-done restore",
        "half-done rotation",
        "raised floor",
        "new generation",
        "second region",
    ):
        assert f"checked: disk recovered with a {state}" in output


def test_a_sample_of_histories_passes(seed: int, full: bool) -> None:
    output = search("--seed", seed, "--histories", 50 if full else 12)
    assert "ok: create" in output and "checked: rejected step changed nothing" in output
    if full:
        assert_succeeded(output, FREQUENT)


def test_the_histories_that_once_failed_pass() -> None:
    search("--replay", Path(__file__).parent / "operators/failed.txt")


@pytest.mark.soak
@pytest.mark.parametrize("chunk", range(4))
def test_many_histories_pass(seed: int, chunk: int) -> None:
    assert_succeeded(search("--seed", seed + chunk * CHUNK, "--histories", CHUNK), FREQUENT + RARE)


@pytest.mark.full
def test_a_seed_reproduces_its_history() -> None:
    longer, shorter = (
        re.findall(
            r"^ +\d+\.\d{3} .* -> \w+", search("--seed", seed, "--histories", count, "--trace"), re.MULTILINE
        )
        for seed, count in ((1, 6), (2, 5))
    )
    assert len(shorter) > 50
    assert longer[-len(shorter) :] == shorter


def test_a_history_is_shortened_to_the_steps_that_its_failure_needs() -> None:
    steps = tuple(Step("wait", "extension", 2, str(number), overlaps=number == 3) for number in range(30))
    needed = (steps[3], steps[4], steps[21])
    short = shrink(History(7, "extended", "none", steps), lambda each: set(needed) <= set(each.steps))
    assert short.steps == needed
    assert History.parse(str(short)) == short
