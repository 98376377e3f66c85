"""The commands of hints, findings, reports and console pages work when they are pasted into a shell."""

from __future__ import annotations

import html
import re
import shlex
from collections.abc import Iterable, Iterator
from pathlib import Path
from types import SimpleNamespace

import click
import pytest
from click.testing import CliRunner, Result

from fabric_controller import console as fabric_console
from hsm_pool.cli.common.terminal import escape
from hsm_pool.cli.main import mhsm
from hsm_pool.cli.pool import advice
from hsm_pool.cli.pool.status_command import status
from hsm_pool.cli.pool.up.start_failures import explain_port_in_use
from hsm_pool.client.command_lines import placeholders
from hsm_pool.console.clients import Clients
from hsm_pool.status.diagnosis import diagnose
from hsm_pool.tools.chaos import report_page
from hsm_pool.tools.chaos.plan import Plan
from hsm_pool.tools.sweep.plan import SweepPlan
from tests.integration.console import sample_data, served
from tests.support.printed_commands import find, options_of, parse, read_by_shell
from tests.unit.status.cases import CASES

pytestmark = pytest.mark.slow

AWKWARD = """it's a "pool" $(touch marker) \\ \n\x1b!"""
_PRINTED = re.compile(
    r'(?:^next: |^hint: eval "\$\((?=.*\)"$)|until you run )(mhsm.*?)(?:\)")?$', re.MULTILINE
)
_UNSAFE = {"purge", "recover", "failback", "clear", "status", "env", "up"}
"""These would undo the next step in _STEPS, or need a pool of real processes."""
_STEPS = """
key create --type EC -- -k
key create --type EC -- -k
key update --disable -- -k
crypto sign --algorithm ES256 --file {file} --output {file}.0 -- -k
crypto sign --algorithm ES256 --file {file} --output {file}.sig --der -- -k
key rotate -- -k
key rotation-policy update --time-after-create P90D -- -k
key show MISSING
key create API-KEY --type oct
crypto encrypt API-KEY --algorithm A256GCM --file {file} --output {file}.enc
key delete API-KEY
key create API-KEY --type oct
key purge API-KEY
role assignment create --role 'Crypto User' --assignee client/reader --scope /keys/API-KEY --as administrator
vault create shop --administrator client/application
secret set token --vault shop --file {file}
secret get missing --vault shop
secret list --vault absent
events shop
backup create --output {file}.backup
backup check --from {file}.backup
audit export --output {file}.audit
attest --output {file}.evidence
security-domain verify --output {file}.attempt
security-domain status
fault add --status 403 --operation KeyList
key list
"""


@pytest.fixture(params=["--data-dir", "MHSM_DATA_DIR"])
def selected(request, tmp_path, monkeypatch) -> SimpleNamespace:
    """A data directory, and the options that select it."""
    directory = tmp_path / AWKWARD
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("MHSM_DATA_DIR", str(directory) if request.param == "MHSM_DATA_DIR" else "another")
    options = ["--data-dir", str(directory)] if request.param == "--data-dir" else []
    return SimpleNamespace(directory=directory, options=options)


def check(lines: Iterable[str], selected: SimpleNamespace) -> Iterator[tuple[str, list[str]]]:
    """Check that each line parses and selects the pool. Yield it with its arguments."""
    lines = list(dict.fromkeys(map(escape, lines)))
    for line, arguments in zip(lines, read_by_shell(lines), strict=True):
        try:
            given = parse(arguments)
        except click.UsageError as error:
            pytest.fail(f"{line}: {error.format_message()}")
        option = options_of(find(arguments)[0]).get("--data-dir")
        named, is_needed = option and given.get(option.name), option and selected.options
        if named not in placeholders(line):
            assert named == (str(selected.directory) if is_needed and "--help" not in arguments else None), (
                line
            )
        yield line, arguments


def run(arguments: list[str]) -> Result:
    return CliRunner().invoke(mhsm, arguments, prog_name="mhsm", catch_exceptions=False)


def test_hints(selected, make_api_pool, officers) -> None:
    pool = make_api_pool(testing=True)
    selected.directory.symlink_to(pool.directory)
    file = Path(f"-{AWKWARD}")
    file.write_text("content")
    printed, pasted = [], []

    def enter(typed: str) -> None:
        words = [word.replace("{file}", str(file)) for word in shlex.split(typed)]
        end = words.index("--") if "--" in words else len(words)
        result = run([*words[:end], *selected.options, *words[end:]])
        lines = _PRINTED.findall(result.stderr)
        assert lines, f"{typed}: {result.output}"
        printed.extend(lines)
        for line, arguments in check(lines, selected):
            if line not in pasted and not placeholders(line) and not _UNSAFE & {*arguments}:
                done = run(arguments[1:])
                assert done.exit_code == 0, f"{typed}, and then {line}: {done.output}"
                pasted.append(line)

    enter("key list")
    enter("backup create --output new/backup")
    assert not Path("new").exists(), "a backup that the pool rejects leaves nothing behind"
    pool.activate(officers, 2)
    for typed in _STEPS.strip().splitlines():
        enter(typed)
    assert len(printed) > len(pasted) > 15


@pytest.mark.parametrize("is_here", [True, False])
def test_findings(selected, is_here) -> None:
    partition = SimpleNamespace(is_here=is_here, endpoint="host:7300")
    connection = SimpleNamespace(partitions=[partition] * 3, is_machine_directory=not is_here)
    with status.make_context("status", list(selected.options), click.Context(mhsm, info_name="mhsm")):
        reports = [SimpleNamespace(findings=diagnose(observed)) for observed, _ in CASES.values()]
        lines = [line for report in reports for line in advice.commands(connection, report)]
    lines = [line for line in lines if not line.startswith("etcdctl ")]
    assert len(list(check(lines, selected))) > 20


def test_the_controllers_hints(selected, capsys) -> None:
    with click.Context(click.Command("status")) as context:
        context.meta[fabric_console._POOL_OPTION_KEY] = (
            None,
            selected.directory if selected.options else None,
        )
        fabric_console.suggest("mhsm-fabric status\nmhsm status\nmhsm help trouble")
    assert len(list(check(_PRINTED.findall(capsys.readouterr().err), selected))) == 3


def test_the_remedy_for_a_copied_pool() -> None:
    _, steps = explain_port_in_use(SimpleNamespace(endpoint="127.0.0.1:1", data_directory=AWKWARD))
    assert read_by_shell([escape(steps.split("\n")[-1])]) == [["mhsm", "down", "--data-dir", AWKWARD]]


def test_reports() -> None:
    plan = Plan(workloads=("program",), program=AWKWARD)
    for line, expected in [
        (plan.command(Path(AWKWARD)), {"data_dir"}),
        (SweepPlan(plan, check=AWKWARD).command(), {"check"}),
        (SweepPlan(plan, faults=("restart",), service=AWKWARD).command(), {"service"}),
    ]:
        page = report_page.render("title", next(iter(report_page.TONES)), [], line)
        for arguments in read_by_shell([escape(line), html.unescape(re.search("<pre>(.*)</pre>", page)[1])]):
            given = parse(arguments)
            assert {name for name in given if given[name] == AWKWARD} == {"program", *expected}


@pytest.mark.parametrize("client", ["", pytest.param("administrator", marks=pytest.mark.full)])
def test_console_pages(make_api_pool, officers, tmp_path, monkeypatch, client) -> None:
    """The console always names its pool, because the user's shell may have another MHSM_DATA_DIR."""
    pool, directory = make_api_pool(testing=True), tmp_path / AWKWARD
    pool.activate(officers, 2)
    sample_data.fill(pool)
    directory.symlink_to(pool.directory)
    monkeypatch.setenv("MHSM_DATA_DIR", str(directory))
    with served.in_thread(Clients(directory, client)) as link:
        lines = sorted(served.shown_commands(served.Visitor(link)))
    assert len(lines) > (20 if client else 40)  # the administrator may not read the objects
    monkeypatch.setenv("MHSM_DATA_DIR", "another")
    for line, arguments in check(lines, SimpleNamespace(directory=directory, options=["--data-dir"])):
        if placeholders(line):
            continue
        command, rest = find(arguments)
        parameters = command.make_context(command.name, rest).params
        assert not client or parameters.get("client", client) == client or "role" in parameters, line
        if not client and command.name in {"list", "list-deleted", "show", "versions"}:
            assert (done := run(arguments[1:])).exit_code == 0, f"{line}: {done.output}"
