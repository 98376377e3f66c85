"""Every ``next:`` line in the CLI's source is a complete command, in which each value is quoted."""

from __future__ import annotations

import ast
import re
import shlex
from collections.abc import Iterator

import click
import pytest

from fabric_controller.cli import cli as mhsm_fabric
from hsm_pool.cli.common.suggestions import COMMAND
from hsm_pool.cli.main import mhsm
from tests.support.running_pool import ROOT

_VALUE = re.compile(r"<<(.*?)>>")
_NUMBER = re.compile(r".*(index|partition|following|required|drained|intact|lmk_id|ceremony_id|\.hex\(\)).*")
_SYNTAX = {"at", "command", "given_data_directory()", "kind", "option", "options", "word"}
"""Expressions that hold subcommands or already quoted options, rather than a value."""


def template(node: ast.expr) -> str:
    """Return the text of a string literal, with each interpolated expression as <<source>>."""
    if isinstance(node, ast.JoinedStr):
        return "".join(map(template, node.values))
    if isinstance(node, ast.FormattedValue):
        return f"<<{ast.unparse(node.value)}>>"
    assert isinstance(node, ast.Constant)
    return str(node.value)


def literals(node: ast.AST) -> Iterator[ast.expr]:
    """Yield the string literals below a node, except docstrings and help texts."""
    for child in ast.iter_child_nodes(node):
        is_text = isinstance(child, ast.Constant) and isinstance(child.value, str)
        if isinstance(child, ast.JoinedStr) or (is_text and not isinstance(node, ast.Expr)):
            yield child
        elif not (isinstance(child, ast.keyword) and child.arg == "help"):
            yield from literals(child)


def suggestions(source: str) -> Iterator[tuple[int, str]]:
    """Yield the number and text of each line that is a command, or options to append to one."""
    for literal in literals(ast.parse(source)):
        for line in template(literal).split("\n"):
            if COMMAND.match(line) or line.startswith(("mhsm <<", " --")):
                yield literal.lineno, line


def unquoted(line: str) -> list[str]:
    return [
        value
        for value in _VALUE.findall(line)
        if not value.startswith(("quote(", "shlex.quote("))
        and not _NUMBER.fullmatch(value)
        and value not in _SYNTAX
    ]


def syntax_error(line: str) -> str:
    """Return why a command would be rejected for its words, whatever their values are, or ""."""
    if not line.startswith("mhsm") or _SYNTAX & set(_VALUE.findall(line)) or line.endswith(" "):
        return ""  # another program's command, or only a part of a command
    program, *words = shlex.split(_VALUE.sub("VALUE", line))
    command = {"mhsm": mhsm, "mhsm-fabric": mhsm_fabric}[program]
    while isinstance(command, click.Group) and words and not words[0].startswith("-"):
        command = command.get_command(click.Context(command), words.pop(0))
    if command is None:
        return "no such command"
    context = click.Context(command, **command.context_settings)
    try:
        values, extra, _ = command.make_parser(context).parse_args(list(words))
    except click.UsageError as error:
        return error.message
    given = {name for name, value in values.items() if isinstance(value, str | list | tuple | bool)}
    given.add("vault")  # with_pool_options adds it
    missing = [option.name for option in command.params if option.required and option.name not in given]
    if "--help" not in words and (extra or missing):
        return f"extra: {extra}, missing: {missing}"
    return ""


def test_suggested_commands_are_complete_and_quoted() -> None:
    lines = {
        f"{path.relative_to(ROOT)}:{number}: {line}": line
        for path in (ROOT / "hsm_pool/cli").rglob("*.py")
        for number, line in suggestions(path.read_text())
    }
    assert len(lines) > 100
    faults = [
        f"{place}: {fault}"
        for place, line in lines.items()
        if (fault := unquoted(line) or syntax_error(line))
    ]
    assert not faults, "pass each value through suggestions.quote:\n" + "\n".join(faults)


@pytest.mark.parametrize(
    "source",
    [
        'f"mhsm backup check --from {output}"',
        'f"a hint\\nmhsm {kind} show {name}"',
        'f" --old-checkpoint {path}"',
        '"mhsm up waits until it is ready"',
        '"mhsm backup check"',
        '"mhsm backup verify"',
    ],
)
def test_a_faulty_suggestion_is_detected(source: str) -> None:
    ((_, line),) = suggestions(f"steps = {source}")
    assert unquoted(line) or syntax_error(line)
