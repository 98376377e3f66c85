"""Finds the checks of a module, and compiles it with a switch for each of them."""

from __future__ import annotations

import ast
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from types import CodeType
from typing import NamedTuple

from tests.mutants.write_path.rules import walk

_PARTITION = (
    "store ceremony attestation runtime firmware audit backup tokens services/admin core/cluster core/access"
)
PACKAGES = (
    "security_domain",
    "fabric_controller",
    *(f"hsm_pool/partition/{name}" for name in _PARTITION.split()),
)
DISK_RULE = tuple(
    f"hsm_pool/node/etcd/{name}.py"
    for name in ("disk_rule", "store_disk", "member_log", "member_origin", "membership", "wal_frames")
)
"""These modules reject a disk by their result, so an ``if`` that returns is a check too."""
SWITCH = "_check_is_enabled"
"""The name of the built-in function that compiled code calls when a check is about to reject something."""
_REJECTING_CALLS = frozenset({"fail", "self._fail", "self._add_finding", "_require_restart"})


class Check(NamedTuple):
    """A condition that rejects something. It has no line number, so that unrelated edits do not rename it."""

    file: str
    name: str

    def __str__(self) -> str:
        return f"{self.file}: {self.name}"


def source_files(root: Path) -> list[str]:
    paths = [path for package in PACKAGES for path in (root / package).rglob("*.py")]
    paths += filter(Path.exists, (root / file for file in DISK_RULE))
    return sorted(str(path.relative_to(root)) for path in paths)


class Module:
    def __init__(self, root: Path, file: str) -> None:
        self.name = file.removesuffix(".py").removesuffix("/__init__").replace("/", ".")
        self._path = root / file
        self._tree = ast.parse(self._path.read_text())
        self.lines: dict[Check, int] = {}
        self._switches: dict[ast.AST, tuple[Check, bool]] = {}
        counts: Counter[str] = Counter()
        for function, statement in _if_statements(self._tree):
            if not any(_rejects(each, file) for each in statement.body):
                continue
            for node, rejected in _conditions(statement.test, rejected=True):
                name = f"{function}: {ast.unparse(node if rejected else ast.UnaryOp(ast.Not(), node))}"
                counts[name] += 1
                check = Check(file, name if counts[name] == 1 else f"{name} #{counts[name]}")
                self.lines[check] = node.lineno
                self._switches[node] = check, rejected

    def compile(self) -> CodeType:
        tree = ast.fix_missing_locations(_AddSwitches(self._switches).visit(self._tree))
        return compile(tree, self._path, "exec", dont_inherit=True)


def _if_statements(tree: ast.Module) -> Iterator[tuple[str, ast.If]]:
    """Yield each ``if`` of a function, with that function's name."""
    functions = []
    for node in walk(tree):
        if isinstance(node, ast.FunctionDef | ast.AsyncFunctionDef):
            functions.append(node)
        elif isinstance(node, ast.If):
            functions = [each for each in functions if each.end_lineno >= node.lineno]
            if functions:
                yield functions[-1].name, node


def _rejects(statement: ast.stmt, file: str) -> bool:
    match statement:
        case ast.Raise():
            return True
        case ast.Expr(ast.Call(function)):
            return ast.unparse(function) in _REJECTING_CALLS
        case ast.Return():
            return file in DISK_RULE
    return False


def _conditions(node: ast.expr, *, rejected: bool) -> Iterator[tuple[ast.expr, bool]]:
    """Yield each reason for which ``node`` can have the value ``rejected``: an expression and its value.

    Both ``a or b`` and ``not (a and b)`` have two reasons, and so has ``c and (a or b)``.
    """
    if isinstance(node, ast.UnaryOp) and isinstance(node.op, ast.Not):
        yield from _conditions(node.operand, rejected=not rejected)
    elif isinstance(node, ast.BoolOp):
        operands = [list(_conditions(value, rejected=rejected)) for value in node.values]
        one_suffices = isinstance(node.op, ast.Or) == rejected
        reasons = [each for found in operands if one_suffices or len(found) > 1 for each in found]
        yield from reasons or [(node, rejected)]
    else:
        yield node, rejected


class _AddSwitches(ast.NodeTransformer):
    """A disabled condition is still evaluated, because it may have a side effect or assign a name."""

    def __init__(self, switches: dict[ast.AST, tuple[Check, bool]]) -> None:
        self._switches = switches

    def visit(self, node: ast.AST) -> ast.AST:
        if node not in self._switches:
            return self.generic_visit(node)
        check, rejected = self._switches[node]
        is_enabled = ast.Call(ast.Name(SWITCH, ast.Load()), list(map(ast.Constant, check)), [])
        if rejected:
            return ast.BoolOp(ast.And(), [node, is_enabled])
        return ast.BoolOp(ast.Or(), [node, ast.UnaryOp(ast.Not(), is_enabled)])
