"""Each mutant must fail an assertion of the tests that it names; those tests pass on an unchanged copy."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from tests.mutants.copied_tree import TESTS_SECONDS, copy_tree, mutated, run_tests
from tests.mutants.history_mutants import EITHER_CHECK, NO_SPLIT
from tests.mutants.mutant import Mutant, all_mutants
from tests.mutants.verdict import is_expected
from tests.selection import default_cases

pytestmark = [pytest.mark.mutant, pytest.mark.timeout(TESTS_SECONDS + 100), pytest.mark.independent]
MUTANTS = all_mutants()
DEFAULT = [
    mutant
    for name in (
        "a key-encryption key is used before every serving partition holds it",
        "a disabled key still decrypts",
        "a partition without a lease sends pool keys to a peer",
        "a transaction sealed under a revoked epoch is accepted",
        "the minimum of two serving partitions is not enforced",
        "the links between log entries are not checked at startup",
        "a transaction without audit records is applied",
        "the total size of keys is not limited",
    )
    for mutant in MUTANTS
    if mutant.name == name
]
"""The mutants of the default run."""
NAMED = sorted({test for mutant in MUTANTS for test in mutant.tests})


def skip_if_nothing_ran(output: str) -> None:
    """Skip if this machine lacks what all the named tests need."""
    if re.search(r"\d skipped", output) and not re.search(r"\d (passed|failed|error)", output):
        pytest.skip(f"all its tests are skipped here: {output[-1000:]}")


@pytest.fixture(scope="module")
def tree(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """An unchanged copy of the source tree."""
    return copy_tree(tmp_path_factory.mktemp("mutants") / "tree")


def assert_pass_on_a_copy(tests: list[str], tree: Path, seed: int) -> None:
    completed, _ = run_tests(tree, tests, seed)
    skip_if_nothing_ran(completed.stdout)
    assert completed.returncode == 0, completed.stdout[-4000:]
    assert " passed" in completed.stdout


def test_the_default_run_has_a_mutant_for_each_guarantee_and_their_tests_pass_on_an_unchanged_copy(
    tree: Path, request: pytest.FixtureRequest
) -> None:
    """The control: a test fails because of the mutation, not because of the copy."""
    assert [mutant.guarantee for mutant in DEFAULT] == [f"G{number}" for number in range(1, 9)]
    tests = [test for mutant in DEFAULT for test in mutant.tests]
    assert_pass_on_a_copy(tests, tree, request.config.getoption("--seed"))


@pytest.mark.soak
@pytest.mark.parametrize("file", sorted({test.partition("::")[0] for test in NAMED}))
def test_the_named_tests_pass_on_an_unchanged_copy(
    file: str, tree: Path, request: pytest.FixtureRequest
) -> None:
    """The same control for all other mutants."""
    tests = [test for test in NAMED if test.partition("::")[0] == file]
    assert_pass_on_a_copy(tests, tree, request.config.getoption("--seed"))


@pytest.mark.soak
@pytest.mark.needs("etcdctl")
@pytest.mark.parametrize("mutant", EITHER_CHECK, ids=lambda mutant: mutant.name)
def test_either_check_prevents_a_split(mutant: Mutant, tree: Path, request: pytest.FixtureRequest) -> None:
    """The same test fails without both checks, which is a mutant of its own."""
    with mutated(tree, mutant):
        assert_pass_on_a_copy([NO_SPLIT], tree, request.config.getoption("--seed"))


@pytest.mark.longer_with_soak
@pytest.mark.parametrize(
    "mutant",
    default_cases(MUTANTS, *DEFAULT, others=pytest.mark.soak),
    ids=lambda mutant: f"{mutant.guarantee}-{mutant.name}",
)
def test_a_mutant_is_caught(mutant: Mutant, tree: Path, request: pytest.FixtureRequest) -> None:
    """An error in setup, a crash or a timeout does not count."""
    with mutated(tree, mutant):
        completed, failures = run_tests(tree, mutant.tests, request.config.getoption("--seed"))
    skip_if_nothing_ran(completed.stdout)
    assert failures, f"not caught:\n{completed.stdout[-4000:]}"
    assert any(is_expected(failure, mutant.fails_with) for failure in failures), (
        f"failed for another reason than expected: {failures}"
    )
