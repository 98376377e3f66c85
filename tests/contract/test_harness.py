"""The test harness itself: a green run must always mean the same thing."""

from __future__ import annotations

import itertools
import os
import re
import subprocess
import sys
import textwrap

import pytest

from tests.mutants.verdict import FAILURES_VARIABLE, is_expected, read_failures
from tests.support.running_pool import ROOT

pytestmark = pytest.mark.slow


@pytest.fixture
def run(tmp_path, pytestconfig):
    """Run pytest with the project's plugins on test modules given as text."""

    def run_pytest(modules, *options):
        markers = pytestconfig.getini("markers")
        (tmp_path / "pytest.ini").write_text("\n  ".join(["[pytest]\nmarkers =", *markers]))
        for name, text in modules.items():
            (tmp_path / "tests" / name).parent.mkdir(parents=True, exist_ok=True)
            (tmp_path / "tests" / name).write_text("import pytest\n" + textwrap.dedent(text))
        plugins = ["tests.selection", "tests.support.retries", "tests.support.sampling"]
        plugins += ["tests.mutants.verdict", "pytest_timeout"]
        command = [sys.executable, "-P", "-m", "pytest", "--disable-plugin-autoload", "-q"]
        environment = {"PYTHONPATH": str(ROOT), FAILURES_VARIABLE: str(tmp_path / "failures")}
        return subprocess.run(
            [*command, *(f"-p{plugin}" for plugin in plugins), *options],
            cwd=tmp_path,
            env={**os.environ, **environment},
            capture_output=True,
            text=True,
            check=False,
        ).stdout

    return run_pytest


def test_only_an_assertion_of_the_test_catches_a_mutant(run, tmp_path):
    module = """
        import threading
        from tests.support.running_pool import mhsm

        @pytest.fixture
        def broken_setup(): assert False
        @pytest.fixture
        def broken_teardown(): yield; assert False

        def test_assertion(): assert 1 == 2
        def test_missing_exception():
            with pytest.raises(ValueError): pass
        def test_wrong_message():
            with pytest.raises(ValueError, match="expected"): raise ValueError("other")
        def test_setup(broken_setup): pass
        def test_teardown(broken_teardown): pass
        def test_crash(): undefined_name
        def test_assertion_of_the_harness(): mhsm("no-such-command")
        @pytest.mark.timeout(0.1, func_only=True)
        def test_timeout(): threading.Event().wait()
    """
    run({"test_failures.py": module})
    failures = {failure.test.partition("::")[2]: failure for failure in read_failures(tmp_path / "failures")}
    assert len(failures) == 8
    assert {name for name, failure in failures.items() if is_expected(failure)} == {
        "test_assertion",
        "test_missing_exception",
        "test_wrong_message",
    }
    assert [name for name, failure in failures.items() if is_expected(failure, "NameError")] == ["test_crash"]


def test_shards_divide_the_full_run_and_keep_modules_whole(run):
    module = """
        def test_quick(): pass
        @pytest.mark.slow
        def test_slow(): pass
        @pytest.mark.full
        def test_full(): pass
    """
    modules = {f"test_{number}.py": module for number in range(8)}

    def collected(*options):
        return {line for line in run(modules, "--collect-only", *options).splitlines() if "::" in line}

    assert {test.partition("::")[2] for test in collected("--quick")} == {"test_quick"}
    assert {test.partition("::")[2] for test in collected()} == {"test_quick", "test_slow"}
    first, second = (collected("--full", "--shard", shard) for shard in ("1/2", "2/2"))
    assert len(first) + len(second) == len(first | second) == 24
    assert 0 < len(first) == 3 * len({test.partition("::")[0] for test in first}) < 24


@pytest.mark.full
def test_shards_are_balanced_by_recorded_duration(run, tmp_path):
    seconds = {"a": 10, "b": 20, "c": 60, "d": 30}
    record = tmp_path / "tests/support/durations/full.txt"
    record.parent.mkdir(parents=True)
    record.write_text("".join(f"{seconds[name]:6} s  tests/test_{name}.py\n" for name in seconds))
    modules = {f"test_{name}.py": "def test_it(): pass" for name in "abcde"}
    shards = [
        "".join(re.findall(r"test_(.).py::", run(modules, "--collect-only", "--full", "--shard", shard)))
        for shard in ("1/2", "2/2")
    ]
    assert shards in (["ec", "dba"], ["c", "edba"])  # new groups first, and then the longest


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ((), {"plain", "longer"}),
        (("--full",), {"plain", "longer", "full"}),
        (("--soak",), {"longer", "soak"}),
        (("--full", "tests/test_tiers.py"), {"plain", "longer", "full"}),
        (("tests/test_tiers.py::test_soak",), {"soak"}),
    ],
)
def test_a_tier_selects_its_tests_and_lists_only_their_programs(run, tmp_path, options, expected):
    module = """
        @pytest.mark.needs("plain")
        def test_plain(): pass
        @pytest.mark.needs("longer")
        @pytest.mark.longer_with_soak
        def test_longer(): pass
        @pytest.mark.needs("full")
        @pytest.mark.full
        def test_full(): pass
        @pytest.mark.needs("soak")
        @pytest.mark.soak
        def test_soak(): pass
    """
    output = run({"test_tiers.py": module}, "--collect-only", "--write-needs=needs.txt", *options)
    assert {line.partition("::test_")[2] for line in output.splitlines() if "::" in line} == expected
    assert (tmp_path / "needs.txt").read_text().split() == sorted(expected)


@pytest.mark.full
def test_a_named_test_does_not_change_the_tier_of_other_paths(run):
    module = "def test_plain(): pass\n@pytest.mark.slow\n@pytest.mark.soak\ndef test_long(): pass"
    arguments = ("--collect-only", "--quick", "tests/test_a.py", "tests/test_b.py::test_long")
    output = run({"test_a.py": module, "test_b.py": module}, *arguments)
    assert re.findall(r"test_(.).py::test_(\w+)", output) == [("a", "plain"), ("b", "long")]


@pytest.mark.full
def test_a_shuffle_is_reproducible_and_keeps_the_users_of_a_fixture_together(run):
    module = """
        @pytest.fixture(scope="module", params=["a", "b"])
        def server(): pass
        @pytest.mark.parametrize("number", range(5))
        def test_case(server, number): pass
    """
    shared, long, short = (
        [f"tests/test_{kind}_{number}.py" for number in range(5)] for kind in ("shared", "pool", "brief")
    )
    modules = {}
    for names, marks in (
        (shared, "pytest.mark.pool, pytest.mark.shared_pool('a')"),
        (long, "pytest.mark.pool"),
        (short, ""),
    ):
        modules |= {name.removeprefix("tests/"): f"{module}    pytestmark = [{marks}]" for name in names}

    def collected(*options):
        return [line for line in run(modules, "--collect-only", *options).splitlines() if "::" in line]

    def module_order(tests):
        names = [name for name, _ in itertools.groupby(tests, lambda test: test.partition("::")[0])]
        assert sorted(names[-len(short) :]) == short
        first_shared = min(map(names.index, shared))
        assert sorted(names[first_shared : first_shared + len(shared)]) == shared
        return tuple([name for name in names if name in kind] for kind in (shared, long, short))

    plain, shuffled = collected(), collected("--shuffle=1")
    assert module_order(plain) == (shared, long, short)
    assert collected("--shuffle=1") == shuffled != collected("--shuffle=2")
    assert sorted(shuffled) == sorted(plain)
    for before, after in zip(module_order(plain), module_order(shuffled), strict=True):
        assert before != after
        assert sorted(before) == sorted(after)
    by_server = [
        list(tests) for _, tests in itertools.groupby(shuffled, lambda test: test.rpartition("-")[0])
    ]
    assert len(by_server) == 2 * len(modules)
    assert any(tests != sorted(tests) for tests in by_server)
    # pytest-xdist runs nothing if its workers collect different orders.
    assert f"{len(plain)} passed" in run(modules, "--shuffle=1", "-pxdist.plugin", "--numprocesses=2")


@pytest.mark.full
def test_extra_retries_are_listed_once_by_test(run):
    module = """
        from tests.support.retries import report_retry
        def test_retries(): report_retry("a cause"); report_retry("a cause")
        def test_does_not(): pass
    """
    lines = [line for line in run({"test_x.py": module}).splitlines() if "a cause" in line]
    assert lines == ["tests/test_x.py::test_retries: 2 x a cause"]


def test_the_two_halves_of_the_gate_are_disjoint_and_complete(run):
    tests = "".join(
        f"@pytest.mark.{marker}\ndef test_{marker}(): pass\n"
        for marker in ("timeout", "slow", "pool", "chaos", "mutant", "needs", "full", "soak")
    ).replace("mark.timeout", "mark.timeout(5)")
    slow = "pytestmark = [\n    pytest.mark.slow,\n]\n"
    guarantee = "@pytest.mark.pool\n@pytest.mark.guarantee('G1')\ndef test_guarantee(): pass\n"
    modules = {"test_a.py": tests, "test_b.py": slow + tests, "test_c.py": slow + tests + guarantee}
    basic, rest, gate = (
        re.findall(r"test_(.).py::test_(\w+)", run(modules, "--collect-only", *tier))
        for tier in (["--basic"], ["--rest"], [])
    )
    assert sorted(basic) == [("a", "timeout"), ("c", "guarantee")]
    assert sorted(basic + rest) == sorted(gate)
    assert len(gate) == 19


def test_the_first_half_runs_only_the_first_case_of_an_exhaustive_table(run):
    module = """
        pytestmark = pytest.mark.exhaustive
        @pytest.mark.parametrize("b", "xy")
        @pytest.mark.parametrize("a", "12")
        def test_table(a, b): pass
        def test_plain(): pass
    """
    basic, rest = (
        re.findall(r"::test_(\S+)", run({"test_x.py": module}, "--collect-only", tier))
        for tier in ("--basic", "--rest")
    )
    assert basic == ["table[1-x]", "plain"]
    assert rest == ["table[1-y]", "table[2-x]", "table[2-y]"]


def test_a_sample_covers_each_value_and_function_and_the_next_tier_runs_all_cases(run):
    modules = {
        "test_x.py": """
            from tests.selection import default_cases
            @pytest.mark.sampled("a", "b.real")
            @pytest.mark.parametrize("b", default_cases(range(6), 0))
            @pytest.mark.parametrize("a", default_cases("uvwxyz", "u"))
            def test_table(a, b): pass
            @pytest.mark.sampled(count=3, others="full")
            @pytest.mark.parametrize("a", range(20))
            def test_gate(a): pass
        """,
        "test_y.py": """
            pytestmark = [pytest.mark.full, pytest.mark.sampled]
            @pytest.mark.parametrize("a", range(20))
            def test_wide(a): pass
            @pytest.mark.parametrize("a", [7])
            def test_narrow(a): pass
        """,
    }

    def cases(*options):
        found = {}
        for function, case in re.findall(r"::test_(\w+)\[(.*)]", run(modules, "--collect-only", *options)):
            found.setdefault(function, set()).add(case)
        return found

    gate, full, soak = cases(), cases("--full"), cases("--soak")
    assert gate["table"] == {"u-0"} <= full["table"]
    assert sorted("".join(full["table"]).replace("-", "")) == list("012345uvwxyz")
    assert full["wide"] == full["narrow"] == {"7"}
    assert [len(each) for each in (gate["gate"], full["gate"], soak["table"], soak["wide"])] == [
        3,
        20,
        36,
        20,
    ]
    assert cases("--full", "-k", "table and not 5")["table"] == {
        one for one in full["table"] if "5" not in one
    }
    assert cases("--full", "--seed=1")["table"] != full["table"]


def test_the_basic_tests_need_nothing_that_is_not_installed(run):
    modules = {
        "test_marked.py": "import missing\npytestmark = pytest.mark.needs('missing')",
        "test_module.py": "pytest.importorskip('missing')",
        "test_tests.py": "def test_a(): pytest.importorskip('missing')\ndef test_b(): pytest.skip('root')",
    }
    output = run(modules, "--basic", "--continue-on-collection-errors")
    assert "1 failed, 1 skipped, 1 error" in output
    assert 'Mark the test needs("GROUP")' in output


def test_the_basic_tests_have_one_real_pool_test_for_each_guarantee():
    marked = [
        (name, f"{path.relative_to(ROOT)}::{function}")
        for path in ROOT.glob("tests/**/test_*.py")
        for name, function in re.findall(
            r'(?m)^@pytest.mark.guarantee\("(\w+)"\)\ndef (\w+)', path.read_text()
        )
    ]
    assert sorted(name for name, _ in marked) == [f"G{number}" for number in range(1, 9)]
    modules = {test.partition("::")[0] for _, test in marked}
    options = ("--basic", "--collect-only", "-q", "-m", "pool")
    command = [sys.executable, "-m", "pytest", *options, *modules]
    output = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True).stdout
    assert sorted(re.findall(r"\S+::\w+", output)) == sorted(test for _, test in marked)


def test_the_basic_requirements_are_part_of_the_test_requirements():
    """scripts/setup skips the first group if the second is installed."""
    basic, test = ((ROOT / f"requirements/{name}.txt").read_text().splitlines() for name in ("basic", "test"))
    assert set(basic) <= set(test)


@pytest.mark.full
def test_failures_are_printed_at_once_and_the_slowest_groups_at_the_end(run):
    modules = {
        "test_a.py": "def test_fails(): assert 1 == 2",
        "test_b.py": """
            import time
            @pytest.fixture
            def slow_teardown(): yield; time.sleep(1)
            def test_b(slow_teardown): pass
        """,
    }
    output = run(modules, "-ptests.support.progress", "-pxdist.plugin", "-n1", "--slowest=1")
    assert "call failed: tests/test_a.py::test_fails: assert 1 == 2" in output.partition("= FAILURES =")[0]
    assert re.findall(r" [1-9]\d* s  (.*)", output) == ["tests/test_b.py"]


@pytest.mark.full
def test_only_the_data_that_a_failed_test_could_have_used_is_kept(run, tmp_path):
    fixtures = """
        def filled(directory, name):
            (directory / f"{name}.data").touch()
            return directory
        @pytest.fixture(scope="session")
        def lasting(tmp_path_factory): return filled(tmp_path_factory.mktemp("s"), "session")
        @pytest.fixture(scope="module", autouse=True)
        def of_module(tmp_path_factory, request): filled(tmp_path_factory.mktemp("m"), request.path.stem)
        @pytest.fixture(autouse=True)
        def of_test(tmp_path, request): filled(tmp_path, request.node.name)
    """
    last = """
        def test_last(lasting):
            found = {path.stem for path in lasting.parent.glob("*/*.data")}
            assert found == {"session", "test_a", "test_fails", "test_c", "test_last"}
    """
    modules = {
        "conftest.py": fixtures,
        "test_a.py": "def test_before(): pass\ndef test_fails(): assert False\ndef test_after(): pass",
        "test_b.py": "def test_passes(lasting): pass",
        "test_c.py": last,
    }
    assert "1 failed, 4 passed" in run(modules, "-ptests.support.temporary_data", "--basetemp=base")
    assert {path.stem for path in tmp_path.glob("base/*/*.data")} == {"test_a", "test_fails"}


@pytest.mark.full
def test_three_processes_run_at_most_two_pools(run):
    module = """
        import pathlib, time
        @pytest.mark.pool(count={count})
        def test_pools():
            pools = [pathlib.Path(f"{{__name__}}-{{number}}.pool") for number in range({count})]
            for pool in pools: pool.touch()
            time.sleep(0.1)
            assert len(list(pathlib.Path().glob("*.pool"))) <= 2
            for pool in pools: pool.unlink()
    """
    modules = {f"test_{number}.py": module.format(count=1 + number % 2) for number in range(6)}
    modules["test_mixed.py"] = module.format(count=1) + module.format(count=2).replace("_pools(", "_two(")
    options = ("-pxdist.plugin", "-ptests.support.pool_slots", "-n3", "--basetemp=base")
    assert "8 passed" in run(modules, *options)


def test_a_group_stays_in_one_process_and_the_third_process_runs_no_pool(run):
    tests = "@pytest.mark.parametrize('number', range(3))\ndef test_case(number): pass"
    shared = f"pytestmark = [pytest.mark.pool, pytest.mark.shared_pool('one')]\n{tests}"
    modules = {"test_a.py": shared, "test_b.py": shared, "test_c.py": tests}
    modules |= {f"test_{name}.py": f"pytestmark = pytest.mark.pool\n{tests}" for name in "def"}
    runs = re.findall(r"\[gw(\d)\].* PASSED tests/test_(.)", run(modules, "-pxdist.plugin", "-n3", "-vv"))
    assert len(runs) == 18
    assert len({worker for worker, module in runs if module in "ab"}) == 1
    (third,) = {worker for worker, module in runs if module == "c"}
    assert {module for worker, module in runs if worker == third} == {"c"}


@pytest.mark.full
def test_two_pools_run_first_and_a_tests_own_pool_before_the_pool_of_its_module(run):
    module = """
        pytestmark = pytest.mark.pool
        def test_shared(pool): pass
        @pytest.mark.pool(count=2)
        def test_both(pool, make_pool): pass
        def test_own(make_pool): pass
        @pytest.mark.pool(own=True)
        def test_marked(): pass
    """
    output = run({"test_pools.py": module}, "--collect-only")
    assert re.findall(r"::test_(\w+)", output) == ["both", "own", "marked", "shared"]


def test_the_tests_of_a_crashed_process_still_run(run):
    module = "import os\ndef test_crash(): os._exit(1)\ndef test_second(): pass\ndef test_third(): pass"
    assert "1 failed, 2 passed" in run({"test_crash.py": module}, "-pxdist.plugin", "-n1")
