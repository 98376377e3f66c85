"""Users' text stays text in the terminal: it cannot send control sequences or forge lines."""

from __future__ import annotations

import ast
import json
import sys
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest
from rich.console import Console

from fabric_controller import cli as fabric_cli
from hsm_pool.cli.audit import query_commands
from hsm_pool.cli.common.terminal import escape
from hsm_pool.cli.main import main
from hsm_pool.cli.pool import status_command
from hsm_pool.common.audit.audit_record import AuditRecord
from hsm_pool.status.rows import PartitionStatus
from tests.support.in_process.pool import InProcessPool
from tests.support.running_pool import ROOT

CONTROLS = "\x1b\r\x9b\x85\x7f\u202e\u2066\u2028\u2029"
TEXT = f"é[red]{CONTROLS}\nforged"
SHOWN = r"é[red]\x1b\r\x9b\x85\x7f\u202e\u2066\u2028\u2029\nforged"

Run = Callable[..., str]


@pytest.fixture
def run(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> Run:
    """Run a command through its entry point; return standard output followed by standard error."""

    def run(*arguments: str, code: int = 0, program: Callable[[], None] = main) -> str:
        monkeypatch.setattr(sys, "argv", ["mhsm", *arguments])
        with pytest.raises(SystemExit) as ended:
            program()
        output = "".join(capsys.readouterr())
        assert ended.value.code == code, output
        return output

    return run


def assert_escaped(output: str) -> None:
    assert SHOWN in output
    assert not set(CONTROLS) & set(output)
    assert "\nforged" not in output


def test_ordinary_text_is_unchanged() -> None:
    for text in (
        "Müller & Søn",
        "日本語\u3000名",
        "שלום",
        "می\u200cروم",
        "👩\u200d💻",
        "a\u00a0b",
        r"O=A\, B",
    ):
        assert escape(text) == text
    assert escape("\t\0\u200b\u200f\ufeff\udcff\U000e0041") == r"\t\x00\u200b\u200f\ufeff\udcff\U000e0041"


def test_stored_text_is_escaped_and_json_is_exact(
    api_pool: InProcessPool, run: Run, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("MHSM_DATA_DIR", str(api_pool.directory))
    monkeypatch.setenv("MHSM_VAULT", "kv1")
    run("vault", "create", "kv1")
    tag = ("--tag", f"{TEXT}={TEXT}")
    for command in (
        ("secret", "set", "s", "--value", TEXT, "--content-type", TEXT, *tag),
        ("secret", "list"),
        ("secret", "versions", "s"),
        ("key", "create", "k", "--type", "EC", *tag),
        ("key", "show", "k"),
        ("certificate", "create", "c", "--key-type", "EC", "--subject", f'CN="{TEXT}"', *tag),
        ("certificate", "show", "c"),
        ("certificate", "issuer", "set", "i", "--account-id", TEXT),
        ("certificate", "contact", "add", "a@example.com", "--name", TEXT),
        ("certificate", "contact", "list"),
    ):
        assert_escaped(run(*command))
    header, *rows = run("secret", "list").splitlines()
    assert [row.index("enabled") for row in rows] == [header.index("state")] * 2
    assert len(run("certificate", "list").splitlines()) == 2
    as_json = run("secret", "get", "s", "--json")
    assert as_json.rstrip("\n").isprintable()
    assert json.loads(as_json)["secret"]["tags"] == {TEXT: TEXT}
    assert run("secret", "get", "s") == f"{TEXT}\n"


def test_errors_that_repeat_input_are_escaped(run: Run) -> None:
    assert_escaped(run("help", TEXT, code=2))
    assert_escaped(run("help", "pools", TEXT, code=2))
    assert_escaped(run("status", "--data-dir", f"/{TEXT}", code=5))
    assert_escaped(run("status", TEXT, code=2, program=fabric_cli.main))
    assert_escaped(run("status", "--settings", f"/{TEXT}", code=5, program=fabric_cli.main))
    assert TEXT in json.loads(run("status", "--data-dir", f"/{TEXT}", "--json", code=5))["error"]["message"]


def test_a_file_name_cannot_add_a_line_or_a_suggested_command(run: Run, tmp_path: Path) -> None:
    directory = tmp_path / f"{TEXT}\nmhsm down"
    output = run("officers", "create", "--count", "1", "--output-dir", str(directory))
    assert_escaped(output)
    assert "next: mhsm down" not in output


def test_audit_records_and_status_cells_are_escaped(capsys: pytest.CaptureFixture[str]) -> None:
    record = {"time": "", "operationName": "KeyGet", "resultSignature": "NOT_FOUND"}
    entry = query_commands.Entry(0, 1, AuditRecord({**record, "identity": TEXT, "resultDescription": TEXT}))
    query_commands._show(entry, as_json=False)
    assert_escaped(capsys.readouterr().out)
    console = Console(width=2000)
    row = {field: TEXT for _, field in status_command.COLUMNS} | {"process_ids": {}, "incarnation": 1}
    console.print(status_command.table([PartitionStatus(**row)], console))
    assert_escaped(capsys.readouterr().out)


# -- no command bypasses the escaping --------------------------------------------------------

RAW_OUTPUT = {
    "print",
    "pprint",
    "click.echo",
    "click.secho",
    "click.echo_via_pager",
    "Console",
    "write_exact",
}
PROMPTS = {"click.prompt", "click.confirm", "input", "getpass", "getpass.getpass"}
REVIEWED = {
    ("terminal.py", "click.echo"): "escapes each line",
    ("terminal.py", "sys.stdout.buffer.write"): "write_exact",
    ("console.py", "click.echo"): "mhsm-fabric's own echo",
    ("secret_commands.py", "write_exact"): "secret get",
    ("files.py", "write_exact"): "--output -",
    ("env_commands.py", "write_exact"): "exports for eval, never to a terminal",
    ("ceremony_commands.py", "write_exact"): "a plan's source, never to a terminal",
    ("help_command.py", "click.echo_via_pager"): "the packaged documentation",
    ("progress.py", "Console"): "fixed labels",
    ("up_command.py", "Console"): "a spinner with escaped text",
    ("status_command.py", "Console"): "a table with escaped cells",
    ("ceremony_commands.py", "Console"): "plans and parameters, which are rejected unless printable",
    ("cli.py", "Console"): "mhsm-fabric's table of numbers and enum names",
}


def raw_output(source: str) -> Iterator[str]:
    """Yield the functions through which source code prints something that is not escaped."""
    for node in ast.walk(ast.parse(source)):
        if isinstance(node, ast.ImportFrom) and node.module in {"click", "rich"}:
            yield f"from {node.module} import"
        if not isinstance(node, ast.Call):
            continue
        name = ast.unparse(node.func)
        writes = name.startswith(("sys.stdout.", "sys.stderr.")) and ".write" in name
        if (writes or name in RAW_OUTPUT | PROMPTS) and not (node.args and _is_safe(node.args[0])):
            yield name


def _is_safe(argument: ast.expr) -> bool:
    if not isinstance(argument, ast.Call):
        return isinstance(argument, ast.Constant)
    ascii_only = all(keyword.arg != "ensure_ascii" for keyword in argument.keywords)
    return ast.unparse(argument.func) in {"json.dumps", "escape"} and ascii_only


@pytest.mark.slow
def test_all_output_goes_through_the_terminal_module() -> None:
    """If this fails, print with terminal.echo, output.report or plain_table.print_table."""
    files = [*(ROOT / "hsm_pool/cli").rglob("*.py"), *(ROOT / "fabric_controller").rglob("*.py")]
    found = [(file.name, name) for file in files for name in raw_output(file.read_text())]
    assert sorted(set(found) - REVIEWED.keys()) == []
    assert set(found) == REVIEWED.keys(), "remove entries that are no longer needed"


def test_the_check_notices_raw_output() -> None:
    for source in (
        "click.echo(f'{tag}')",
        "print(tag)",
        "sys.stderr.write(tag)",
        "Console().print(tag)",
        "click.confirm(tag)",
        "click.echo(json.dumps(tag, ensure_ascii=False))",
        "from click import echo",
    ):
        assert list(raw_output(source)), source
