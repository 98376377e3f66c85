"""Generates single-line mutants by applying every rule wherever it fits."""

from __future__ import annotations

import ast
from collections.abc import Iterator
from dataclasses import dataclass
from itertools import pairwise
from pathlib import Path

from hsm_pool.partition import store

MODULES = ("codec", "sealing", "chain")
_OPERATORS = {
    ast.Add: ast.Sub,
    ast.Sub: ast.Add,
    ast.Mult: ast.Add,
    ast.FloorDiv: ast.Mult,
    ast.Mod: ast.FloorDiv,
    ast.BitOr: ast.BitAnd,
    ast.And: ast.Or,
    ast.Or: ast.And,
    ast.Eq: ast.NotEq,
    ast.NotEq: ast.Eq,
    ast.Lt: ast.LtE,
    ast.LtE: ast.Lt,
    ast.Gt: ast.GtE,
    ast.GtE: ast.Gt,
    ast.Is: ast.IsNot,
    ast.IsNot: ast.Is,
    ast.In: ast.NotIn,
    ast.NotIn: ast.In,
}


def source_of(module: str) -> str:
    return Path(store.__file__).with_name(f"{module}.py").read_text()


@dataclass(frozen=True)
class LineMutant:
    module: str
    line: int
    text: str

    def source(self) -> str:
        lines = source_of(self.module).splitlines()
        lines[self.line - 1] = self.text
        return "\n".join(lines)

    def __str__(self) -> str:
        return f"{self.module}.py:{self.line}: {self.text.strip()}"


def generate() -> list[LineMutant]:
    mutants = []
    for module in MODULES:
        source = source_of(module)
        lines = source.encode().splitlines()
        for parent in walk(ast.parse(source)):
            for node, replacement in _replacements(parent):
                if node.lineno == node.end_lineno and replacement != ast.unparse(node):
                    line = lines[node.lineno - 1]
                    text = f"({replacement})" if isinstance(node, ast.expr) else replacement
                    changed = line[: node.col_offset] + text.encode() + line[node.end_col_offset :]
                    mutants.append(LineMutant(module, node.lineno, changed.decode()))
    return list(dict.fromkeys(mutants))


def walk(node: ast.AST) -> Iterator[ast.AST]:
    """Yield every node except docstrings, annotations, decorators, and parts of f-strings and errors."""
    if isinstance(node, ast.Expr) and isinstance(node.value, ast.Constant):
        return
    yield node
    if isinstance(node, ast.Raise | ast.JoinedStr):
        return
    for name, value in ast.iter_fields(node):
        if name not in {"annotation", "returns", "decorator_list"}:
            for child in value if isinstance(value, list) else [value]:
                if isinstance(child, ast.AST):
                    yield from walk(child)


def _replacements(node: ast.AST) -> Iterator[tuple[ast.expr | ast.stmt | ast.keyword, str]]:
    match node:
        case ast.Constant(value=bool(value)):
            yield node, repr(not value)
        case ast.Constant(value=int(value)):
            yield node, repr(value + 1)
        case ast.Constant(value=str(value) | bytes(value)):
            yield node, repr(value + ("x" if isinstance(value, str) else b"x"))
        case ast.BinOp(left, operator, right) if type(operator) in _OPERATORS:
            yield node, ast.unparse(ast.BinOp(left, _OPERATORS[type(operator)](), right))
            yield node, ast.unparse(left)
        case ast.BoolOp(operator, values):
            yield node, ast.unparse(ast.BoolOp(_OPERATORS[type(operator)](), values))
        case ast.Compare(left, [operator], right):
            yield node, ast.unparse(ast.Compare(left, [_OPERATORS[type(operator)]()], right))
        case ast.If(test) | ast.IfExp(test):
            yield test, "True"
            yield test, "False"
        case ast.Expr() | ast.AugAssign() | ast.Raise() | ast.Continue() | ast.Break():
            yield node, "pass"
        case ast.Assign([target]) if not isinstance(target, ast.Name):  # a missing variable is no challenge
            yield node, "pass"
        case ast.keyword():
            yield node, "**{}"
        case ast.Call():
            yield from _call_replacements(node)


def _call_replacements(call: ast.Call) -> Iterator[tuple[ast.expr, str]]:
    """Replace random bytes by zeros, skip a call of one argument, or pass an argument's neighbour."""
    arguments = [argument for argument in call.args if not isinstance(argument, ast.Starred)]
    if ast.unparse(call.func) == "os.urandom":
        yield call.func, "bytes"
    if len(arguments) == 1:
        yield call, ast.unparse(arguments[0])
    for previous, argument in pairwise(arguments + [keyword.value for keyword in call.keywords]):
        yield argument, ast.unparse(previous)
