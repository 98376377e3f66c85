"""Every command in the source's messages exists, and gets its values from ``client/command_lines.py``.

tests/integration/cli/test_printed_commands.py checks what is actually printed.
"""

from __future__ import annotations

import ast
import re
import shlex
from collections.abc import Iterator
from itertools import pairwise

import click
import pytest

from hsm_pool.cli.common.suggestions import COMMAND
from hsm_pool.client.command_lines import for_pool, placeholders
from tests.support.command_tree import command_names
from tests.support.printed_commands import PROGRAMS, find, options_of, parse
from tests.support.running_pool import ROOT

_VALUE = "<<>>"
"""Stands for an expression that an f-string, + or str.format puts into a text."""
_MENTION = re.compile(r"(?<![-\w./])(?=(mhsm(?:-fabric)? (?:[a-z<{].*)))")
_PUNCTUATION = ".,;:)'\"`"
_ENGLISH = {"and", "or", "with", "program", "commands", "gateway"}
"""Words that follow "mhsm" in a sentence."""
_PRINTS_LINES = ("hsm_pool/cli/", "hsm_pool/status/", "fabric_controller/")
"""Here, a line that starts with a command is shown as one, so it must be complete."""
_NOT_FOR_PASTING = {
    "hsm_pool/cli/pool/programs/guard.py",  # "mhsm", and an error
    "hsm_pool/cli/pool/status_command.py",  # "mhsm", and a version
    "hsm_pool/cli/pool/up/up_report.py",  # the same
    "hsm_pool/data_directory/pool_files.py",  # the same
    "hsm_pool/testing/container.py",  # the start of a command that has failed
}
"""Files in which a value may directly follow the program's name."""
_MAY_USE_SHLEX = {
    "hsm_pool/client/command_lines.py",
    "hsm_pool/cli/pool/programs/env_commands.py",  # for eval in any POSIX shell
    "hsm_pool/cli/tools/pkcs11_commands.py",  # for p11-kit
    "hsm_pool/cloud/programs/java.py",  # for the JVM
    "hsm_pool/testing/in_container.py",  # the same
    "hsm_pool/testing/plugin/image.py",  # the same
}


def text_of(node: ast.AST) -> str:
    match node:
        case ast.Constant(value=str(text)):
            return re.sub(r"\{\w+\}", _VALUE, text)
        case ast.JoinedStr(values=parts):
            return "".join(map(text_of, parts))
        case ast.BinOp(op=ast.Add()):
            return text_of(node.left) + text_of(node.right)
    return _VALUE


def texts(node: ast.AST) -> Iterator[tuple[int, str]]:
    """Yield the number and text of the strings below a node, except docstrings and help texts."""
    for child in ast.iter_child_nodes(node):
        is_sum = isinstance(child, ast.BinOp) and isinstance(child.op, ast.Add)
        # In a sum, a value that follows no space is a line of its own, or another part of the sentence.
        if isinstance(child, ast.JoinedStr) or (is_sum and f" {_VALUE}" in text_of(child)):
            yield child.lineno, text_of(child)
            yield from (each for call in calls(child) for each in texts(call))
        elif isinstance(child, ast.Constant) and not isinstance(node, ast.Expr):
            yield child.lineno, text_of(child)
        elif not (isinstance(child, ast.keyword) and child.arg in {"help", "epilog"}):
            yield from texts(child)


def calls(node: ast.AST) -> Iterator[ast.AST]:
    """Yield the expressions that :func:`text_of` treats as values."""
    for child in ast.iter_child_nodes(node):
        if isinstance(child, ast.JoinedStr | ast.BinOp):
            yield from calls(child)
        elif not isinstance(child, ast.Constant):
            yield child


def fault_of_mention(mention: str, *, may_have_values: bool) -> str:
    """Check a command up to where the sentence around it continues."""
    arguments = []
    for word in mention.split():
        arguments.append(word.rstrip(_PUNCTUATION))
        if word != arguments[-1]:
            break
    command, rest = find(arguments)
    first = rest[0] if rest else ""
    if isinstance(command, click.Group) and first not in {"", "{}", "--help", *_ENGLISH}:
        return "" if first.startswith(_VALUE) and may_have_values else "no such command"
    own = (
        [rest.pop(0)]
        if rest and any(isinstance(each, click.Argument) for each in command.params) and first[0] != "-"
        else []
    )
    while rest and rest[0].startswith("--") and rest[0] != "--":
        own.append(rest.pop(0))
        option = options_of(command).get(re.split(f"=|{_VALUE}", own[-1])[0])
        if option is None:
            return f"no option {own[-1]}"
        if rest and not option.is_flag and "=" not in own[-1]:
            own.append(rest.pop(0))
    return "use command() for its values" if _VALUE in "".join(own) and not may_have_values else ""


def fault_of_line(line: str) -> str:
    """Check a complete command, or a template for ``command()``."""
    if _VALUE in line:
        return "use command() for its values"
    arguments = shlex.split(line)
    short = [word for word in arguments if re.fullmatch("[A-Z_]+", word) and not placeholders(word)]
    if {*short} - {"RSA", "NC", "CONT"}:
        return "a placeholder needs four characters"
    command, rest = find(arguments)
    if isinstance(command, click.Group) and rest[:1] == ["{}"]:
        return ""  # the subcommand varies
    # A value after a flag only decides whether the flag is there. Any other can be a list of options.
    flags = {name for name, option in options_of(command).items() if option.is_flag}
    kept = [
        word
        for before, word in zip(["", *arguments], arguments, strict=False)
        if word != "{}" or before not in flags
    ]
    try:
        parse(kept, inherited=["vault"])
    except click.UsageError as error:
        if not re.match(r"extra: \[('\{\}'(, )?)+\]", error.message):
            return error.format_message()
    return ""


def fault_of_other_program(line: str) -> str:
    """Find prose in a command of another program: each word must be an option, or the value of one."""
    arguments = line.split()
    values = [word for before, word in pairwise(arguments[1:]) if "-" not in (before[0], word[0])]
    return "it continues as a sentence" if len(values) > line.startswith("apt-get") or "," in line else ""


def faults(path: str, source: str) -> Iterator[str]:
    if re.search(r"(openssl|apt-get|curl) ", source) and not path.startswith("hsm_pool/tools/demo/"):
        for number, text in texts(ast.parse(source)):
            for line in filter(COMMAND.match, text.split("\n")):
                if not line.startswith("mhsm") and (fault := fault_of_other_program(line)):
                    yield f"{path}:{number}: {line}: {fault}"
    if path not in _MAY_USE_SHLEX and re.search(r"""shlex\.(join|quote)|" "\.join\([(\[]"mhsm""", source):
        yield f"{path}: use command_lines.join or quote"
    if not re.search(r"mhsm(-fabric)? ", source):
        return
    for number, text in texts(ast.parse(source)):
        for line in re.split("\n|</", text):
            for found in _MENTION.finditer(line):
                # A partition cannot import command_lines. Its only values are numbers.
                may_have_values = path.startswith("hsm_pool/partition/")
                may_have_values |= path in _NOT_FOR_PASTING and found[1].split()[1].startswith(_VALUE)
                if (
                    found.start() == 0
                    and (path.startswith(_PRINTS_LINES) or "{}" in line)
                    and not may_have_values
                ):
                    fault = fault_of_line(line)
                else:
                    fault = fault_of_mention(found[1], may_have_values=may_have_values)
                if fault:
                    yield f"{path}:{number}: {found[1]}: {fault}"


def test_commands_in_messages_exist_and_are_not_built_by_hand() -> None:
    packages = ("hsm_pool", "fabric_controller", "security_domain")
    files = [path for name in packages for path in (ROOT / name).rglob("*.py") if not path.is_symlink()]
    assert len(files) > 500
    found = [each for path in files for each in faults(path.relative_to(ROOT).as_posix(), path.read_text())]
    assert not found, "\n".join(found)


@pytest.mark.parametrize(
    "source",
    [
        'f"mhsm backup check --from {output}"',
        'f"mhsm backup check --from {quote(output)}"',
        'f"a hint\\nmhsm {kind} show {name}"',
        'f"stop that one first: mhsm down --data-dir {directory}"',
        'f"run mhsm key show {name}, and retry"',
        '"mhsm key show " + name',
        '"mhsm key show {name}".format(name=name)',
        'shlex.join(["mhsm", "down"])',
        '" ".join(["mhsm", "key", "show", name])',
        '"mhsm up waits until it is ready"',
        '"mhsm backup check"',
        '"openssl genpkey -algorithm RSA, then openssl pkey -pubout"',
        '"a hint\\nopenssl pkey -in FILE or another tool"',
        '"mhsm key show ID"',
        '"a hint\\n" + command("mhsm key show {} --colour", name)',
        '"first, run mhsm backup verify"',
        '"first, run mhsm start"',
        '"first, run mhsm up --port 1 --colour"',
    ],
)
def test_a_faulty_command_is_detected(source: str) -> None:
    assert len(list(faults("hsm_pool/cli/new.py", f"steps = {source}"))) == 1


@pytest.mark.parametrize("program", PROGRAMS)
def test_exactly_the_commands_that_take_a_data_directory_get_one(program: str) -> None:
    for name in command_names(PROGRAMS[program], program):
        line = f"{name} status" if name == "mhsm fabric" else name
        assert (for_pool(line, "pool") != line) == ("--data-dir" in options_of(find(line.split())[0])), line
